import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.stream.Collectors;
import org.apache.kafka.clients.consumer.ConsumerRecord;

/** `ringfence mirror` for the topics that match one pattern, as an operator uses it. */
final class Mirror implements AutoCloseable {
    private final Source source;
    private final Cluster target;
    private final String pattern;
    private Process process;
    private boolean copiesAccess;

    Mirror(Source source, Cluster target, String pattern) {
        this.source = source;
        this.target = target;
        this.pattern = pattern;
    }

    List<String> words(String action, String... more) {
        List<String> words = target.words("mirror", action);
        words.addAll(action.equals("resync") ? List.of(pattern) : List.of("--topics", pattern));
        words.addAll(source.login());
        if (action.equals("promote") && !source.login().isEmpty() && !copiesAccess) {
            words.add("--own-acls");
        }
        words.addAll(List.of(more));
        return words;
    }

    Command command(String action, String... more) throws Exception {
        return Command.run(words(action, more));
    }

    Mirror start(String... more) throws Exception {
        return startFrom(source.topics().bootstrap, more);
    }

    Mirror startFrom(String bootstrap, String... more) throws Exception {
        List<String> words = words("run", more);
        copiesAccess = words.contains("--access");
        words.addAll(List.of("--source", bootstrap));
        Path log = Path.of(Ecosystem.property("logs"), "mirror-run.log");
        process = new ProcessBuilder(words).redirectErrorStream(true).redirectOutput(ProcessBuilder.Redirect.appendTo(log.toFile())).start();
        return this;
    }

    ProcessHandle handle() {
        return process.toHandle();
    }

    void kill() {
        process.destroyForcibly().onExit().join();
    }

    @Override
    public void close() {
        kill();
    }

    /** Waits until `status` ends so, and says all of this. */
    void awaitStatus(int status, String... phrases) throws Exception {
        Checks.eventually(() -> command("status").require(status, phrases));
    }

    /** Waits until the copy has the source's committed records at their offsets, and no others. */
    String awaitCopy(String topic) throws Exception {
        List<String> committed = describe(source.topics().readCommitted(topic));
        Checks.eventually(() -> {
            if (!process.isAlive()) {
                throw new IllegalStateException("the mirror ended with status " + process.exitValue());
            }
            Checks.equal(target.topics.ends(topic), source.topics().ends(topic), "the ends of the copy");
        });
        Checks.equal(describe(target.topics.read(topic)), committed, "the copy of " + topic);
        command("verify").require(0);
        return committed.size() + " records are equal";
    }

    /** Waits until the copy itself says that it has been complete. */
    void awaitCaughtUp(String topic) throws Exception {
        awaitCopy(topic);
        Checks.eventually(() -> Checks.require(!command("status", "--source", "127.0.0.1:1", "--json").text().matches(
                "(?s).*\"lag_seconds\": ?null.*"), "the copy has not reported that it was complete"));
    }

    /** All that a copy must keep. */
    static List<String> describe(List<ConsumerRecord<String, String>> records) {
        return records.stream().map(it -> it.partition() + "@" + it.offset() + "/" + it.key() + "/" + it.value() + "/" + it.timestamp()
                + it.timestampType() + it.headers()).collect(Collectors.toCollection(ArrayList::new));
    }
}
