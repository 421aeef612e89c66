import java.io.Writer;
import java.lang.management.ManagementFactory;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.Properties;

/** One of Kafka's programs in a process of its own, started as its script in Kafka's bin/ does. */
final class Jvm {
    private final Path log;
    private final Process process;

    Jvm(String name, String mainClass, Properties settings, Path work) throws Exception {
        this(name, mainClass, settings, work, ownOptions());
    }

    Jvm(String name, String mainClass, Properties settings, Path work, List<String> options) throws Exception {
        Path file = work.resolve(name + ".properties");
        try (Writer writer = Files.newBufferedWriter(file)) {
            settings.store(writer, null);
        }
        List<String> command = command(options, System.getProperty("java.class.path"), mainClass, file.toString());
        log = Path.of(Ecosystem.property("logs"), name + ".log");
        process = new ProcessBuilder(command).redirectErrorStream(true).redirectOutput(log.toFile()).start();
    }

    static List<String> ownOptions() {
        return ManagementFactory.getRuntimeMXBean().getInputArguments();
    }

    static List<String> command(List<String> options, String classPath, String... arguments) {
        List<String> command = new ArrayList<>(List.of(Path.of(System.getProperty("java.home"), "bin", "java").toString()));
        command.addAll(options);
        command.addAll(List.of("-cp", classPath));
        command.addAll(List.of(arguments));
        return command;
    }

    ProcessHandle handle() {
        return process.toHandle();
    }

    /** Ends a wait for a program that is gone. */
    void requireAlive() {
        if (!process.isAlive()) {
            throw new IllegalStateException("it ended with status " + process.exitValue() + "; see " + log);
        }
    }

    boolean hasLogged(String text) throws Exception {
        requireAlive();
        return Files.readString(log).contains(text);
    }

    /** Sends SIGKILL and waits for the end. */
    void kill() throws InterruptedException {
        requireAlive();
        process.destroyForcibly().waitFor();
    }

    /** Sends SIGTERM and waits for the end. */
    void stop() throws InterruptedException {
        requireAlive();
        process.destroy();
        process.waitFor();
    }
}
