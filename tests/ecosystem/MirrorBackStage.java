import java.nio.file.Path;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Properties;
import java.util.stream.IntStream;
import org.apache.kafka.clients.admin.AlterConfigOp;
import org.apache.kafka.clients.admin.ConfigEntry;
import org.apache.kafka.clients.admin.RecordsToDelete;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.Producer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.serialization.StringSerializer;

/** The way back to a real Kafka of docs/migrating.md, for topics with settings that Kafka would refuse. */
final class MirrorBackStage {
    private static final String PROTECTED = "payments";
    private static final String COMPACTED = "accounts";
    private static final List<String> TOPICS = List.of(PROTECTED, COMPACTED);
    private static final int PARTITIONS = 3;

    private final Topics kafka;
    private final Topics ringfence;
    private final Path work;
    private Jvm mirrorMaker;
    private int sent;

    MirrorBackStage(Topics kafka, Cluster cluster, Path work) {
        this.kafka = kafka;
        this.ringfence = cluster.topics;
        this.work = work;
    }

    void run(Checks checks) throws Exception {
        checks.check("source", this::source);
        checks.check("records", this::records);
        checks.check("topic-settings", this::topicSettings);
        checks.check("group-offsets", this::groupOffsets);
        checks.check("cut-over", this::cutOver);
    }

    /** Deletes records and aborts a transaction, so that offsets differ between the clusters. */
    private String source() throws Exception {
        ringfence.create(PROTECTED, PARTITIONS, Map.of("deletion.protection", "true", "commit.rule", "quorum",
                "retention.ms", "86400000", "segment.bytes", "65536"));
        ringfence.create(COMPACTED, PARTITIONS, Map.of("cleanup.policy", "compact", "durability", "memory"));
        send(ringfence, 900);
        Map<TopicPartition, RecordsToDelete> deletions = new HashMap<>();
        ringfence.partitions(PROTECTED).forEach(partition -> deletions.put(partition, RecordsToDelete.beforeOffset(100)));
        ringfence.admin.deleteRecords(deletions).all().get();
        Map<String, Object> settings = Map.of("bootstrap.servers", ringfence.bootstrap, "transactional.id", "aborts");
        try (Producer<String, String> producer = new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer())) {
            producer.initTransactions();
            producer.beginTransaction();
            producer.send(new ProducerRecord<>(PROTECTED, 0, "aborted", "-1")).get();
            producer.abortTransaction();
        }
        send(ringfence, 300);
        for (String topic : TOPICS) {
            ringfence.consume(groupOf(topic), topic, "earliest");
        }
        return sent + " records in each topic";
    }

    private String records() throws Exception {
        Properties settings = Recipe.read(2, kafka, ringfence);
        // This Kafka has one broker.
        for (String of : List.of("", "checkpoints.topic.", "heartbeats.topic.", "offset-syncs.topic.", "offset.storage.",
                "status.storage.", "config.storage.")) {
            settings.put(of + "replication.factor", "1");
        }
        mirrorMaker = new Jvm("mirror-maker-back", "org.apache.kafka.connect.mirror.MirrorMaker", settings, work);
        return awaitCopy();
    }

    private String topicSettings() throws Exception {
        for (String topic : TOPICS) {
            Checks.equal(kafka.partitions(topic), ringfence.partitions(topic), "the partitions");
        }
        Checks.equal(kafka.setting(COMPACTED, "cleanup.policy"), "compact", "the copied cleanup.policy");
        Checks.equal(kafka.setting(PROTECTED, "retention.ms"), "86400000", "the copied retention.ms");
        AlterConfigOp change = new AlterConfigOp(new ConfigEntry("retention.ms", "172800000"), AlterConfigOp.OpType.SET);
        ringfence.admin.incrementalAlterConfigs(Map.of(new ConfigResource(ConfigResource.Type.TOPIC, PROTECTED), List.of(change))).all().get();
        Checks.eventually(() -> Checks.equal(kafka.setting(PROTECTED, "retention.ms"), "172800000", "the changed retention.ms"));
        return "partitions, overrides and a later change are copied";
    }

    private String groupOffsets() throws Exception {
        send(ringfence, 300);
        String copied = awaitCopy();
        for (String topic : TOPICS) {
            ringfence.consume(groupOf(topic), topic, "none");
        }
        Checks.eventually(() -> {
            mirrorMaker.requireAlive();
            for (String topic : TOPICS) {
                kafka.requireCaughtUp(groupOf(topic), topic);
            }
        });
        Checks.require(kafka.written(PROTECTED) < ringfence.written(PROTECTED), "the offsets needed no translation");
        return copied + ", and both groups are at their end";
    }

    private String cutOver() throws Exception {
        mirrorMaker.stop();
        int first = sent;
        send(kafka, 40);
        for (String topic : TOPICS) {
            List<Integer> read = kafka.consume(groupOf(topic), topic, "none").stream().map(it -> Integer.valueOf(it.value())).sorted().toList();
            Checks.equal(read, IntStream.range(first, sent).boxed().toList(), "what " + groupOf(topic) + " read");
        }
        return "two groups resumed on Kafka, and neither skipped nor repeated a record";
    }

    private void send(Topics to, int count) throws Exception {
        List<ProducerRecord<String, String>> records = new ArrayList<>();
        for (int end = sent + count; sent < end; sent++) {
            for (String topic : TOPICS) {
                records.add(new ProducerRecord<>(topic, sent % PARTITIONS, "key" + sent, String.valueOf(sent)));
            }
        }
        to.send(records);
    }

    /** Waits until Kafka has the committed records, and no others. */
    private String awaitCopy() throws Exception {
        int count = 0;
        for (String topic : TOPICS) {
            List<String> committed = describe(ringfence.readCommitted(topic));
            Checks.eventually(() -> {
                mirrorMaker.requireAlive();
                Checks.equal(describe(kafka.read(topic)), committed, "the copy of " + topic);
            });
            count += committed.size();
        }
        return count + " records are equal";
    }

    private static List<String> describe(List<ConsumerRecord<String, String>> records) {
        return records.stream().map(it -> it.partition() + "/" + it.key() + "/" + it.value() + "/" + it.timestamp()).toList();
    }

    private static String groupOf(String topic) {
        return topic + "-reader";
    }
}
