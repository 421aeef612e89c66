import java.nio.file.Path;
import java.util.List;
import java.util.Map;
import java.util.Properties;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.clients.producer.Producer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;

/** The way back of docs/migrating.md: the old Kafka gets what was written after the cut-over, and nothing twice. */
final class MirrorBackStage {
    private static final String TOPIC = "orders-back";
    private static final String GROUP = "returning";

    private final Source source;
    private final Cluster cluster;
    private final Path work;

    MirrorBackStage(Source source, Cluster cluster, Path work) {
        this.source = source;
        this.cluster = cluster;
        this.work = work;
    }

    void run(Checks checks) throws Exception {
        checks.check("cut-over", this::cutOver);
        checks.check("way-back", this::wayBack);
    }

    private String cutOver() throws Exception {
        Topics ringfence = cluster.topics;
        source.topics().create(TOPIC, 3, Map.of("max.message.bytes", "1150000"));
        source.topics().write(TOPIC, 300);
        try (Mirror mirror = new Mirror(source, cluster, TOPIC).start()) {
            mirror.awaitCopy(TOPIC);
            mirror.command("promote").require(0, "the group 'way-back' has the promoted ends");
        }
        try (Producer<String, String> producer = ringfence.producer(Map.of("transactional.id", "back", "max.request.size", 2_000_000))) {
            producer.initTransactions();
            producer.beginTransaction();
            Topics.send(producer, ringfence.numbered(TOPIC, 3, 9));
            producer.abortTransaction();
            producer.beginTransaction();
            producer.send(new ProducerRecord<>(TOPIC, 0, "large", "x".repeat(1_100_000)));
            producer.commitTransaction();
        }
        ringfence.write(TOPIC, 90);
        return "Ringfence has " + ringfence.readCommitted(TOPIC).size() + " records";
    }

    private String wayBack() throws Exception {
        Topics kafka = source.topics();
        Properties settings = Recipe.read(2, kafka, cluster.topics);
        Recipe.useOneReplica(settings);
        // The recipe's pattern also matches a topic of another stage, which has no offsets for the way back.
        settings.put("ringfence->kafka.topics", TOPIC);
        Jvm mirrorMaker = new Jvm("mirror-maker-back", "org.apache.kafka.connect.mirror.MirrorMaker", settings, work);
        List<String> all = describe(cluster.topics.readCommitted(TOPIC));
        Checks.eventually(() -> {
            mirrorMaker.requireAlive();
            Checks.equal(describe(kafka.read(TOPIC)), all, "Kafka's records");
        });
        mirrorMaker.stop();
        for (Map.Entry<TopicPartition, Long> end : kafka.ends(TOPIC).entrySet()) {
            kafka.admin.alterConsumerGroupOffsets(GROUP, Map.of(end.getKey(), new OffsetAndMetadata(end.getValue()))).all().get();
        }
        kafka.write(TOPIC, 30);
        Checks.equal(kafka.consume(GROUP, TOPIC, "none").size(), 30, "the records that the group read");
        return "Kafka has the same " + all.size() + " records, and a group resumes after them";
    }

    private static List<String> describe(List<ConsumerRecord<String, String>> records) {
        return records.stream().map(it -> it.partition() + "/" + it.key() + "/" + it.value() + "/" + it.timestamp()).toList();
    }
}
