import com.fasterxml.jackson.databind.JsonNode;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.StandardOpenOption;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.TreeSet;
import java.util.stream.IntStream;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.common.TopicPartition;

/** Connect copies a file through a topic, survives the loss of a broker, and resumes from its cleaned internal topics. */
final class ConnectStage {
    private static final String TOPIC = "lines";
    private static final Map<String, String> EXACTLY_ONCE =
            Map.of("exactly.once.source.support", "enabled", "consumer.isolation.level", "read_committed");

    private final Cluster cluster;
    private final Topics topics;
    private final Path work;
    private final Path input;
    private final Path output;
    private final List<String> lines = new ArrayList<>();
    /** The worker that gets the requests, and its peer. */
    private Worker worker;
    private Worker peer;
    private int sourceBatch = 100;
    private int fillers;

    ConnectStage(Cluster cluster, Path work) {
        this.cluster = cluster;
        this.topics = cluster.topics;
        this.work = work;
        this.input = work.resolve("input.txt");
        this.output = work.resolve("output.txt");
    }

    void run(Checks checks) throws Exception {
        checks.check("workers", this::workers);
        checks.check("copy", this::copy);
        checks.check("broker-killed", this::brokerKilled);
        checks.check("topics-cleaned", this::topicsCleaned);
        checks.check("broker-returns", cluster::restartKilled);
        checks.check("restart", this::restart);
        checks.check("exactly-once-source", this::exactlyOnceSource);
    }

    private String workers() throws Exception {
        topics.create(TOPIC, 3, Map.of());
        worker = new Worker(0, topics.bootstrap, work, Map.of());
        peer = new Worker(1, topics.bootstrap, work, Map.of());
        Checks.eventually(() -> worker.get("/health"));
        Checks.eventually(() -> peer.get("/health"));
        for (String topic : List.of(Worker.CONFIGS, Worker.OFFSETS, Worker.STATUSES)) {
            Checks.equal(topics.setting(topic, "cleanup.policy"), "compact", "the policy of " + topic);
        }
        return "two workers created their three compacted topics";
    }

    private String copy() throws Exception {
        Files.createFile(output);
        append(1000);
        worker.change("PUT", "/connectors/source/config", source());
        peer.change("PUT", "/connectors/sink/config", sink(output));
        awaitCopy();
        Checks.eventually(() -> Checks.equal(new TreeSet<>(worker.get("/connectors?expand=status").findValuesAsText("worker_id")),
                Set.of(worker.address, peer.address), "the workers in use"));
        return lines.size() + " lines, on both workers";
    }

    private String brokerKilled() throws Exception {
        cluster.killLeaderUnder(Worker.CONFIGS, () -> append(50));
        worker.change("PUT", "/connectors/deleted/config", sink(work.resolve("deleted.txt")));
        worker.change("PUT", "/connectors/paused/config", sink(work.resolve("paused.txt")));
        // A connector that is paused earlier never gets a task.
        Checks.eventually(() -> worker.get("/connectors/paused/tasks/0/status"));
        worker.change("PUT", "/connectors/paused/pause", null);
        worker.change("DELETE", "/connectors/deleted", null);
        append(50);
        awaitCopy();
        return "all " + lines.size() + " lines arrived, " + (Files.readAllLines(output).size() - lines.size()) + " twice";
    }

    private String topicsCleaned() throws Exception {
        worker.change("PUT", "/connectors/source/config", source());
        // Another connector rolls the segments, so the settings of the others survive in cleaned segments only.
        Path filler = Files.createFile(work.resolve("filler.txt"));
        String removed = topics.awaitCompaction(() -> {
            append(1);
            worker.change("PUT", "/connectors/filler/config", Map.of("connector.class", "FileStreamSource",
                    "file", filler.toString(), "topic", "filler-" + ++fillers));
        }, Worker.CONFIGS, Worker.OFFSETS, Worker.STATUSES);
        worker.change("DELETE", "/connectors/filler", null);
        return removed;
    }

    private String restart() throws Exception {
        awaitCopy();
        JsonNode settings = worker.get("/connectors/source/config");
        Checks.equal(settings.path("batch.size").asInt(), sourceBatch, "the source's latest batch.size");
        // Not SIGTERM: a worker sometimes hangs while it stops its REST server.
        peer.jvm.kill();
        worker.jvm.kill();
        List<String> expected = new ArrayList<>(Files.readAllLines(output));
        expected.addAll(append(500));
        worker = new Worker(2, topics.bootstrap, work, EXACTLY_ONCE);
        awaitCopy();
        // A lost offset of either connector would repeat lines.
        Checks.equal(Files.readAllLines(output).stream().sorted().toList(), expected.stream().sorted().toList(), "the output");
        Checks.equal(worker.get("/connectors/source/config"), settings, "the source's settings");
        Checks.eventually(() -> {
            Set<String> states = new TreeSet<>();
            JsonNode connectors = worker.get("/connectors?expand=status");
            Checks.equal(Set.copyOf(connectors.findValuesAsText("worker_id")), Set.of(worker.address), "the workers in use");
            connectors.forEach(connector ->
                    states.add(connector.at("/status/name").asText() + " " + connector.at("/status/tasks/0/state").asText()));
            Checks.equal(states, Set.of("source RUNNING", "sink RUNNING", "paused PAUSED"), "the connectors");
        });
        return "after both were killed, a new worker has the latest settings and states, and copied exactly the 500 new lines";
    }

    /** The last worker's source writes in transactions. */
    private String exactlyOnceSource() throws Exception {
        List<String> expected = new ArrayList<>(committedLines());
        Checks.require(topics.written(TOPIC) > topics.read(TOPIC).size(), TOPIC + " has no transaction markers");
        cluster.killNextUnder(TOPIC, () -> expected.addAll(append(50)));
        awaitCopy();
        Checks.equal(committedLines(), expected.stream().sorted().toList(), "the committed lines");
        worker.jvm.kill();
        return "exactly " + expected.size() + " committed lines; " + cluster.restartKilled();
    }

    private List<String> committedLines() throws Exception {
        return topics.readCommitted(TOPIC).stream().map(ConsumerRecord::value).sorted().toList();
    }

    /** The source's settings, different each time. */
    private Map<String, String> source() {
        return Map.of("connector.class", "FileStreamSource", "file", input.toString(), "topic", TOPIC,
                "batch.size", String.valueOf(++sourceBatch));
    }

    private static Map<String, String> sink(Path file) {
        return Map.of("connector.class", "FileStreamSink", "file", file.toString(), "topics", TOPIC);
    }

    private List<String> append(int count) throws Exception {
        List<String> added = IntStream.range(lines.size(), lines.size() + count).mapToObj(number -> "line " + number).toList();
        Files.write(input, added, StandardOpenOption.CREATE, StandardOpenOption.APPEND);
        lines.addAll(added);
        return added;
    }

    /** Waits until every line is in the output, and both connectors have stored their offsets. */
    private void awaitCopy() throws Exception {
        Checks.eventually(() -> {
            worker.jvm.requireAlive();
            Checks.equal(new TreeSet<>(Files.readAllLines(output)), new TreeSet<>(lines), "the output");
            Checks.equal(worker.get("/connectors/source/offsets").at("/offsets/0/offset/position").asLong(), Files.size(input),
                    "the source's stored position");
            // A sink does not commit past the last marker.
            Map<TopicPartition, Long> ends = new HashMap<>();
            topics.readCommitted(TOPIC).forEach(record -> ends.put(new TopicPartition(TOPIC, record.partition()), record.offset() + 1));
            topics.requireOffsets("connect-sink", ends);
        });
    }
}
