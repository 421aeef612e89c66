import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Properties;
import java.util.Random;
import java.util.Set;
import java.util.TreeMap;
import java.util.concurrent.ConcurrentHashMap;
import java.util.stream.Collectors;
import java.util.stream.IntStream;
import java.util.stream.Stream;
import org.apache.kafka.clients.admin.OffsetSpec;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.streams.CloseOptions;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.StoreQueryParameters;
import org.apache.kafka.streams.errors.InvalidStateStoreException;
import org.apache.kafka.streams.processor.StateRestoreListener;
import org.apache.kafka.streams.state.QueryableStoreTypes;

/** An exactly-once word count survives the loss of a broker and of an instance, and restores its stores from cleaned changelogs. */
final class StreamsStage {
    private static final String TOTALS_LOG = WordCount.changelog(WordCount.TOTALS);
    private static final String WINDOWS_LOG = WordCount.changelog(WordCount.WINDOWS);

    private final Cluster cluster;
    private final Topics topics;
    private final Path work;
    private final Path state;
    private final Random random = new Random(1);
    /** What the stores should hold: totals under WORD, windows under WORD@START. */
    private final Map<String, Long> expected = new TreeMap<>();
    private final Map<String, Long> restored = new ConcurrentHashMap<>();
    private KafkaStreams streams;

    StreamsStage(Cluster cluster, Path work) {
        this.cluster = cluster;
        this.topics = cluster.topics;
        this.work = work;
        this.state = work.resolve("streams");
    }

    void run(Checks checks) throws Exception {
        checks.check("count", this::count);
        checks.check("broker-killed", this::brokerKilled);
        checks.check("instance-killed", this::instanceKilled);
        checks.check("changelogs-cleaned", this::changelogsCleaned);
        checks.check("broker-returns", () -> cluster.restartKilled() + "; " + changelogsCleaned());
        checks.check("repartition-purged", this::repartitionPurged);
        checks.check("restore", this::restore);
        checks.check("count-on", this::countOn);
    }

    private String count() throws Exception {
        topics.create(WordCount.INPUT, 3, Map.of());
        topics.create(WordCount.OUTPUT, 3, Map.of("cleanup.policy", "compact"));
        send("word", 300);
        start();
        Checks.equal(settledCounts(), expected, "the counts");
        Checks.equal(topics.setting(TOTALS_LOG, "cleanup.policy"), "compact", "the policy of " + TOTALS_LOG);
        Checks.equal(Set.of(topics.setting(WINDOWS_LOG, "cleanup.policy").split(",")), Set.of("compact", "delete"),
                "the policy of " + WINDOWS_LOG);
        return expected.size() + " exact counts";
    }

    private String brokerKilled() throws Exception {
        cluster.killLeaderUnder(TOTALS_LOG, () -> send("word", 20));
        Checks.equal(settledCounts(), expected, "the counts");
        return expected.size() + " exact counts";
    }

    /** A second instance takes over tasks, and gets SIGKILL with an uncommitted count in the changelog. */
    private String instanceKilled() throws Exception {
        Properties settings = WordCount.settings(topics.bootstrap, work.resolve("peer"));
        settings.put("session.timeout.ms", "6000");
        Jvm peer = new Jvm("streams-peer", "WordCount", settings, work);
        Checks.eventually(() -> {
            send("word", 3);
            send(WordCount.POISON, 1);
            Checks.require(peer.hasLogged(WordCount.HANGS), "the second instance counts nothing");
        });
        Checks.eventually(this::requireHangingTransaction);
        peer.kill();
        Checks.equal(settledCounts(), expected, "the counts");
        return expected.size() + " exact counts";
    }

    private void requireHangingTransaction() throws Exception {
        long old = System.currentTimeMillis() - 1000;
        var partitions = Topics.result(topics.admin.describeProducers(topics.partitions(TOTALS_LOG)).all()).values();
        Checks.require(partitions.stream().flatMap(partition -> partition.activeProducers().stream())
                .anyMatch(producer -> producer.currentTransactionStartOffset().isPresent() && producer.lastTimestamp() < old),
                "no transaction hangs in " + TOTALS_LOG);
    }

    /** Other words roll the segments, so the counts so far survive in cleaned segments only. */
    private String changelogsCleaned() throws Exception {
        return topics.awaitCompaction(() -> send("filler", 5), TOTALS_LOG, WINDOWS_LOG);
    }

    private String repartitionPurged() throws Exception {
        Map<TopicPartition, Long> ends = topics.ends(WordCount.REPARTITION);
        var earliest = ends.keySet().stream().collect(Collectors.toMap(partition -> partition, partition -> OffsetSpec.earliest()));
        Checks.eventually(() -> {
            // Streams purges only after a commit.
            send("filler", 5);
            Topics.result(topics.admin.listOffsets(earliest).all()).forEach((partition, start) ->
                    Checks.require(start.offset() >= ends.get(partition), partition + " still starts at " + start.offset()));
        });
        return "Streams deleted the records that it had processed";
    }

    private String restore() throws Exception {
        Checks.equal(settledCounts(), expected, "the counts before the restart");
        stop();
        streams.cleanUp();
        try (Stream<Path> files = Files.walk(state)) {
            Checks.require(files.noneMatch(file -> file.endsWith("CURRENT")), "a RocksDB store is left in " + state);
        }
        restored.clear();
        start();
        Checks.equal(settledCounts(), expected, "the restored counts");
        List<String> seen = new ArrayList<>();
        for (String changelog : List.of(TOTALS_LOG, WINDOWS_LOG)) {
            long read = restored.getOrDefault(changelog, 0L);
            long written = topics.written(changelog);
            seen.add(read + " of " + written);
            Checks.require(0 < read && read < written, "restored " + read + " of the " + written + " records written to " + changelog);
        }
        return expected.size() + " exact counts from " + String.join(" and ", seen) + " records";
    }

    private String countOn() throws Exception {
        send("word", 100);
        Checks.equal(settledCounts(), expected, "the counts");
        stop();
        Map<String, Long> output = new TreeMap<>();
        topics.readCommitted(WordCount.OUTPUT).forEach(record ->
                Checks.equal(Long.valueOf(record.value()), output.merge(record.key(), 1L, Long::sum), "the next count of " + record.key()));
        expected.keySet().removeIf(key -> key.contains("@"));
        Checks.equal(output, expected, "the last counts in " + WordCount.OUTPUT);
        return output.size() + " exact totals in the output topic, with every count once";
    }

    /** Sends sentences of ten words out of a hundred. */
    private void send(String prefix, int sentences) throws Exception {
        long now = System.currentTimeMillis();
        long window = now - now % WordCount.WINDOW.toMillis();
        List<ProducerRecord<String, String>> records = new ArrayList<>();
        for (int sentence = 0; sentence < sentences; sentence++) {
            List<String> words = IntStream.range(0, 10).mapToObj(word -> prefix + random.nextInt(100)).toList();
            for (String word : words) {
                expected.merge(word, 1L, Long::sum);
                expected.merge(word + "@" + window, 1L, Long::sum);
            }
            records.add(new ProducerRecord<>(WordCount.INPUT, sentence % 3, now, null, String.join(" ", words)));
        }
        topics.send(records);
    }

    /** The content of both stores, once all input is processed and committed. */
    private Map<String, Long> settledCounts() throws Exception {
        Map<String, Long> counts = new TreeMap<>();
        Checks.eventually(() -> {
            if (streams.state().hasStartedOrFinishedShuttingDown()) {
                throw new IllegalStateException("Streams is in the state " + streams.state());
            }
            Checks.equal(streams.state(), KafkaStreams.State.RUNNING, "the state of Streams");
            topics.requireCaughtUp(WordCount.ID, WordCount.INPUT);
            topics.requireCaughtUp(WordCount.ID, WordCount.REPARTITION);
            counts.clear();
            readStores(counts);
        });
        return counts;
    }

    private void readStores(Map<String, Long> counts) {
        var totalsQuery = StoreQueryParameters.fromNameAndType(WordCount.TOTALS, QueryableStoreTypes.<String, Long>keyValueStore());
        var windowsQuery = StoreQueryParameters.fromNameAndType(WordCount.WINDOWS, QueryableStoreTypes.<String, Long>windowStore());
        try (var totals = streams.store(totalsQuery).all(); var windows = streams.store(windowsQuery).all()) {
            totals.forEachRemaining(total -> counts.put(total.key, total.value));
            windows.forEachRemaining(count -> counts.put(count.key.key() + "@" + count.key.window().start(), count.value));
        } catch (InvalidStateStoreException rebalancing) {
            throw new AssertionError(rebalancing);
        }
    }

    private void start() {
        streams = WordCount.create(topics.bootstrap, state);
        streams.setGlobalStateRestoreListener(new StateRestoreListener() {
            @Override
            public void onRestoreStart(TopicPartition partition, String store, long start, long end) {}

            @Override
            public void onBatchRestored(TopicPartition partition, String store, long end, long records) {
                restored.merge(partition.topic(), records, Long::sum);
            }

            @Override
            public void onRestoreEnd(TopicPartition partition, String store, long records) {}
        });
        streams.start();
    }

    /** Leaves the group, so that the next instance need not wait for the session to expire. */
    private void stop() {
        Checks.require(streams.close(CloseOptions.groupMembershipOperation(CloseOptions.GroupMembershipOperation.LEAVE_GROUP)),
                "Streams did not stop");
    }
}
