import java.nio.charset.StandardCharsets;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.Comparator;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.TreeMap;
import java.util.stream.IntStream;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;

/** The copy with MirrorMaker 2 of docs/migrating.md, from a real Kafka, with the settings on that page. */
final class MirrorMakerStage {
    private static final String PLAIN = "invoices";
    private static final String COMPACTED = "customers";
    /** Groups on the plain topic: one has read everything at the cut-over, the other stops early. */
    private static final String CURRENT = "payroll";
    private static final String LAGGING = "review";
    private static final String ON_COMPACTED = "crm";

    private final Topics kafka;
    private final Cluster cluster;
    private final Topics ringfence;
    private final Path work;
    private Jvm mirrorMaker;
    private int sent;
    private int readByLagging;

    MirrorMakerStage(Topics kafka, Cluster cluster, Path work) {
        this.kafka = kafka;
        this.cluster = cluster;
        this.ringfence = cluster.topics;
        this.work = work;
    }

    void run(Checks checks) throws Exception {
        checks.check("source", this::source);
        checks.check("records", this::records);
        checks.check("topic-settings", this::topicSettings);
        checks.check("broker-killed", this::brokerKilled);
        checks.check("copy-cleaned", this::copyCleaned);
        checks.check("broker-returns", () -> cluster.restartKilled() + "; " + awaitCopy());
        checks.check("group-offsets", this::groupOffsets);
        checks.check("cut-over", this::cutOver);
        checks.check("rollback", this::rollback);
    }

    /** Deletes and compacts records in Kafka, so that offsets differ between the clusters. */
    private String source() throws Exception {
        kafka.create(PLAIN, 3, Map.of("retention.ms", "86400000", "max.message.bytes", "500000"));
        Map<String, String> compacted = new HashMap<>(Ecosystem.eagerCleaning());
        compacted.putAll(Map.of("cleanup.policy", "compact", "delete.retention.ms", "3600000", "message.timestamp.type", "LogAppendTime"));
        kafka.create(COMPACTED, 2, compacted);
        send(kafka, "key", 1500);
        kafka.deleteBefore(PLAIN, 100);
        String removed = kafka.awaitCompaction(() -> send(kafka, "filler", 10), COMPACTED);
        kafka.consume(CURRENT, PLAIN, "earliest");
        kafka.consume(LAGGING, PLAIN, "earliest");
        kafka.consume(ON_COMPACTED, COMPACTED, "earliest");
        readByLagging = sent;
        return "Kafka " + removed;
    }

    private String records() throws Exception {
        mirrorMaker = new Jvm("mirror-maker", "org.apache.kafka.connect.mirror.MirrorMaker", Recipe.read(1, kafka, ringfence), work);
        String copied = awaitCopy();
        Checks.eventually(() -> ringfence.requireCaughtUp(LAGGING, PLAIN));
        return copied;
    }

    private String topicSettings() throws Exception {
        for (String topic : List.of(PLAIN, COMPACTED)) {
            Checks.equal(ringfence.partitions(topic), kafka.partitions(topic), "the partitions");
            for (String name : List.of("cleanup.policy", "max.message.bytes", "delete.retention.ms", "segment.ms")) {
                Checks.equal(ringfence.setting(topic, name), kafka.setting(topic, name), name + " of " + topic);
            }
        }
        Checks.equal(ringfence.setting(PLAIN, "retention.ms"), "86400000", "the copied retention.ms");
        kafka.set(PLAIN, "retention.ms", "172800000");
        Checks.eventually(() -> Checks.equal(ringfence.setting(PLAIN, "retention.ms"), "172800000", "the changed retention.ms"));
        // The manual warns of these two.
        Checks.equal(kafka.setting(COMPACTED, "retention.ms"), "-1", "the retention.ms from Kafka's server.properties");
        Checks.equal(ringfence.setting(COMPACTED, "retention.ms"), "604800000", "a retention.ms that is not copied");
        Checks.equal(ringfence.setting(COMPACTED, "message.timestamp.type"), "CreateTime", "an excluded setting");
        return "overrides and a later change are copied, broker defaults are not";
    }

    private String brokerKilled() throws Exception {
        cluster.killLeaderUnder(PLAIN, () -> send(kafka, "key", 60));
        return awaitCopy();
    }

    private String copyCleaned() throws Exception {
        String removed = ringfence.awaitCompaction(() -> send(kafka, "filler", 10), COMPACTED);
        awaitCopy();
        return removed;
    }

    private String groupOffsets() throws Exception {
        kafka.consume(CURRENT, PLAIN, "none");
        kafka.consume(ON_COMPACTED, COMPACTED, "none");
        Checks.eventually(() -> {
            mirrorMaker.requireAlive();
            ringfence.requireCaughtUp(CURRENT, PLAIN);
            ringfence.requireCaughtUp(ON_COMPACTED, COMPACTED);
        });
        for (String topic : List.of(PLAIN, COMPACTED)) {
            Checks.require(ringfence.written(topic) < kafka.written(topic), "the offsets of " + topic + " needed no translation");
        }
        return "translated " + sorted(kafka.ends(PLAIN)) + " to " + sorted(ringfence.ends(PLAIN));
    }

    private String cutOver() throws Exception {
        mirrorMaker.stop();
        int first = sent;
        send(ringfence, "moved", 40);
        Checks.equal(numbers(ringfence.consume(CURRENT, PLAIN, "none")), range(first, sent), "what " + CURRENT + " read");
        Checks.equal(numbers(ringfence.consume(ON_COMPACTED, COMPACTED, "none")), range(first, sent), "what " + ON_COMPACTED + " read");
        Checks.equal(numbers(ringfence.consume(LAGGING, PLAIN, "none")), range(readByLagging, sent), "what " + LAGGING + " read");
        sent = first;
        return "three groups resumed on Ringfence, and neither skipped nor repeated a record";
    }

    private String rollback() throws Exception {
        Checks.equal(kafka.names(), Set.of(PLAIN, COMPACTED), "the topics of Kafka");
        Checks.equal(numbers(kafka.consume(LAGGING, PLAIN, "none")), range(readByLagging, sent), "what " + LAGGING + " read");
        return "Kafka has no new topic, and a group resumes there where it left";
    }

    /** Sends numbered records to both topics. They share 50 keys; every seventh of the compacted topic is a tombstone. */
    private void send(Topics to, String keyPrefix, int count) throws Exception {
        List<ProducerRecord<String, String>> records = new ArrayList<>();
        for (int number : range(sent, sent + count)) {
            String key = keyPrefix + number % 50;
            String value = "value " + number;
            records.add(new ProducerRecord<>(PLAIN, number % 3, key, value));
            records.add(new ProducerRecord<>(COMPACTED, number % 2, key, number % 7 == 0 ? null : value));
            records.subList(records.size() - 2, records.size())
                    .forEach(record -> record.headers().add("number", String.valueOf(number).getBytes(StandardCharsets.UTF_8)));
        }
        to.send(records);
        sent += count;
    }

    /** Waits until the plain topic is the same record by record, and the compacted one has the same latest record of each key. */
    private String awaitCopy() throws Exception {
        List<String> plain = kafka.read(PLAIN).stream().map(MirrorMakerStage::describe).toList();
        Map<String, String> latest = latest(kafka);
        Checks.eventually(() -> {
            mirrorMaker.requireAlive();
            Checks.equal(ringfence.read(PLAIN).stream().map(MirrorMakerStage::describe).toList(), plain, "the copy of " + PLAIN);
            Checks.equal(latest(ringfence), latest, "the copy of " + COMPACTED);
        });
        return plain.size() + " records and the latest of " + latest.size() + " keys are equal";
    }

    private static Map<String, String> latest(Topics topics) throws Exception {
        Map<String, String> latest = new TreeMap<>();
        topics.read(COMPACTED).forEach(record -> latest.put(record.key(), describe(record)));
        return latest;
    }

    /** All that a copy must keep. */
    private static String describe(ConsumerRecord<String, String> record) {
        return record.partition() + "/" + record.key() + "/" + record.value() + "/" + record.timestamp() + "/" + number(record);
    }

    private static int number(ConsumerRecord<String, String> record) {
        return Integer.parseInt(new String(record.headers().lastHeader("number").value(), StandardCharsets.UTF_8));
    }

    private static List<Integer> numbers(List<ConsumerRecord<String, String>> records) {
        return records.stream().map(MirrorMakerStage::number).sorted().toList();
    }

    private static List<Integer> range(int from, int to) {
        return IntStream.range(from, to).boxed().toList();
    }

    private static List<Long> sorted(Map<TopicPartition, Long> offsets) {
        return offsets.keySet().stream().sorted(Comparator.comparing(TopicPartition::partition)).map(offsets::get).toList();
    }
}
