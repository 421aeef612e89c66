import java.io.IOException;
import java.io.Reader;
import java.io.Writer;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Properties;
import java.util.Random;
import java.util.concurrent.atomic.AtomicInteger;

/** A real Kafka, from the jars of scripts/differential. Broker 1 is also the controller. */
final class KafkaBrokers implements Source {
    private static final AtomicInteger PORTS = new AtomicInteger(20_000 + new Random().nextInt(10_000));

    private final Path work;
    private final List<String> options;
    private final Map<Integer, Process> processes = new HashMap<>();
    private final Topics topics;
    /** Broker 1 has a second listener, which it advertises at `relayPort`. */
    final int farPort = freePort();
    final int relayPort = freePort();
    /** On its third one, the user `mirror` logs in. */
    final int loginPort = freePort();

    KafkaBrokers(int count, Path work, List<String> options) throws Exception {
        this.work = Files.createTempDirectory(work, "kafka");
        this.options = options;
        int controller = freePort();
        int first = freePort();
        for (int node = 1; node <= count; node++) {
            configure(node, node == 1 ? first : freePort(), controller);
            Process format = start(node, "kafka.tools.StorageTool", "format", "-t", "bWlycm9yLXRyaWFscy0wMQ", "-c");
            Checks.equal(format.waitFor(), 0, "the status of Kafka's format");
            control("resume", node);
        }
        topics = new Topics("127.0.0.1:" + first);
        Checks.eventually(() -> Checks.equal(Topics.result(topics.admin.describeCluster().nodes()).size(), count, "Kafka's brokers"));
    }

    /** Below the range from which the kernel gives ports to clients, and above those of scripts/cluster. */
    private static int freePort() {
        while (true) {
            int port = PORTS.incrementAndGet();
            try (ServerSocket socket = new ServerSocket(port, 1, InetAddress.getLoopbackAddress())) {
                return socket.getLocalPort();
            } catch (IOException taken) {
                Checks.require(port < 32_000, "no port is free: " + taken);
            }
        }
    }

    private void configure(int node, int port, int controller) throws IOException {
        Properties settings = new Properties();
        try (Reader reader = Files.newBufferedReader(Path.of("tests/ecosystem/kafka.properties"))) {
            settings.load(reader);
        }
        String own = "PLAINTEXT://127.0.0.1:" + port;
        String far = ",LOGIN://127.0.0.1:" + loginPort + ",FAR://127.0.0.1:";
        settings.putAll(Map.of("node.id", "" + node, "controller.quorum.voters", "1@127.0.0.1:" + controller,
                "log.dirs", directory(node).toString(), "process.roles", node == 1 ? "broker,controller" : "broker",
                "listeners", node == 1 ? own + far + farPort + ",CONTROLLER://127.0.0.1:" + controller : own,
                "advertised.listeners", node == 1 ? own + far + relayPort : own));
        try (Writer writer = Files.newBufferedWriter(work.resolve(node + ".properties"))) {
            settings.store(writer, null);
        }
    }

    Path directory(int node) {
        return work.resolve(String.valueOf(node));
    }

    private Process start(int node, String... arguments) throws IOException {
        List<String> command = Jvm.command(options, "target/differential/lib/*", arguments);
        command.add(work.resolve(node + ".properties").toString());
        Path log = Path.of(Ecosystem.property("logs"), "kafka-" + node + ".log");
        return new ProcessBuilder(command).redirectErrorStream(true).redirectOutput(ProcessBuilder.Redirect.appendTo(log.toFile())).start();
    }

    @Override
    public Topics topics() {
        return topics;
    }

    @Override
    public List<String> login() {
        return List.of();
    }

    @Override
    public void control(String command, int broker) throws Exception {
        Process process = processes.get(broker);
        if (process == null || !process.isAlive()) {
            Checks.equal(command, "resume", "what is done to a broker that is gone");
            processes.put(broker, start(broker, "kafka.Kafka"));
            return;
        }
        String signal = Map.of("kill", "KILL", "stop", "TERM", "pause", "STOP", "resume", "CONT").get(command);
        Command.run("sh", "-c", "kill -" + signal + " " + process.pid()).require(0, "");
        if (command.equals("kill") || command.equals("stop")) {
            process.waitFor();
        }
    }
}
