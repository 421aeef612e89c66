import java.time.Duration;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collection;
import java.util.HashMap;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Future;
import java.util.stream.Collectors;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.AlterConfigOp;
import org.apache.kafka.clients.admin.Config;
import org.apache.kafka.clients.admin.ConfigEntry;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.admin.RecordsToDelete;
import org.apache.kafka.clients.consumer.Consumer;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.Producer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.clients.producer.RecordMetadata;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.errors.RetriableException;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

/** The topics and committed offsets of one cluster, Kafka or Ringfence, as an ordinary client sees them. */
final class Topics {
    /** Keeps binary keys distinct as strings. */
    private static final String BYTES = "ISO-8859-1";

    final String bootstrap;
    final Admin admin;
    private final Producer<String, String> producer;
    private final Consumer<String, String> reader;
    private final Map<String, Object> connection;
    private int numbered;

    Topics(String bootstrap) {
        this(bootstrap, Map.of());
    }

    Topics(String bootstrap, Map<String, Object> login) {
        this.bootstrap = bootstrap;
        connection = new HashMap<>(login);
        connection.put("bootstrap.servers", bootstrap);
        admin = Admin.create(connection);
        producer = producer(Map.of());
        reader = consumer(Map.of());
    }

    Producer<String, String> producer(Map<String, Object> more) {
        Map<String, Object> settings = new HashMap<>(more);
        settings.putAll(connection);
        return new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer());
    }

    static <T> Map<TopicPartition, T> each(Collection<TopicPartition> partitions, T value) {
        return partitions.stream().collect(Collectors.toMap(it -> it, it -> value));
    }

    /** The result of an admin request. A retriable error fails only this attempt of {@link Checks#eventually}. */
    static <T> T result(Future<T> response) throws Exception {
        try {
            return response.get();
        } catch (ExecutionException error) {
            if (error.getCause() instanceof RetriableException) {
                throw new AssertionError(error.getCause());
            }
            throw error;
        }
    }

    private Consumer<String, String> consumer(Map<String, Object> more) {
        Map<String, Object> settings = new HashMap<>(more);
        settings.putAll(connection);
        settings.putAll(Map.of("enable.auto.commit", false, "fetch.max.wait.ms", 50,
                "allow.auto.create.topics", false, "key.deserializer.encoding", BYTES, "value.deserializer.encoding", BYTES,
                "key.deserializer", StringDeserializer.class, "value.deserializer", StringDeserializer.class));
        return new KafkaConsumer<>(settings);
    }

    /** Creates a topic with a replica on every broker. */
    void create(String topic, int partitions, Map<String, String> settings) throws Exception {
        short brokers = (short) admin.describeCluster().nodes().get().size();
        admin.createTopics(List.of(new NewTopic(topic, partitions, brokers).configs(settings))).all().get();
        awaitServed(topic);
    }

    /** If Kafka refuses a producer's first batch but takes the second, it never takes the first. */
    void awaitServed(String topic) throws Exception {
        Checks.eventually(() -> ends(topic));
    }

    Set<String> names() throws Exception {
        return result(admin.listTopics().names());
    }

    List<TopicPartition> partitions(String topic) throws Exception {
        return result(admin.describeTopics(List.of(topic)).allTopicNames()).get(topic).partitions().stream()
                .map(partition -> new TopicPartition(topic, partition.partition())).toList();
    }

    String setting(String topic, String name) throws Exception {
        ConfigResource resource = new ConfigResource(ConfigResource.Type.TOPIC, topic);
        Config config = result(admin.describeConfigs(List.of(resource)).all()).get(resource);
        return config.get(name).value();
    }

    /** Returns once all are acknowledged. */
    void send(List<ProducerRecord<String, String>> records) throws Exception {
        send(producer, records);
    }

    static void send(Producer<String, String> producer, List<ProducerRecord<String, String>> records) throws Exception {
        for (Future<RecordMetadata> response : records.stream().map(producer::send).toList()) {
            response.get();
        }
    }

    /** Records that differ from all earlier ones. They have a header, share 50 keys, and take the partitions in turn. */
    List<ProducerRecord<String, String>> numbered(String topic, int partitions, int count) {
        List<ProducerRecord<String, String>> records = new ArrayList<>();
        for (int at = 0; at < count; at++, numbered++) {
            records.add(new ProducerRecord<>(topic, at % partitions, "key" + numbered % 50, bootstrap + " " + numbered));
            records.get(at).headers().add("number", new byte[] {(byte) numbered});
        }
        return records;
    }

    void write(String topic, int count) throws Exception {
        List<TopicPartition> partitions = new ArrayList<>();
        // The broker that answers may not know a new topic yet.
        Checks.eventually(() -> partitions.addAll(partitions(topic)));
        send(numbered(topic, partitions.size(), count));
    }

    void set(String topic, String name, String value) throws Exception {
        AlterConfigOp change = new AlterConfigOp(new ConfigEntry(name, value), AlterConfigOp.OpType.SET);
        admin.incrementalAlterConfigs(Map.of(new ConfigResource(ConfigResource.Type.TOPIC, topic), List.of(change))).all().get();
        Checks.eventually(() -> Checks.equal(setting(topic, name), value, name));
    }

    void delete(String topic) throws Exception {
        admin.deleteTopics(List.of(topic)).all().get();
    }

    void deleteBefore(String topic, long offset) throws Exception {
        deleteBefore(partitions(topic), offset);
    }

    void deleteBefore(List<TopicPartition> partitions, long offset) throws Exception {
        admin.deleteRecords(each(partitions, RecordsToDelete.beforeOffset(offset))).all().get();
    }

    /** Asserts who leads the first partition, and that at least so many replicas are in sync. */
    void requireLeader(String topic, int broker, int inSync) throws Exception {
        var first = result(admin.describeTopics(List.of(topic)).allTopicNames()).get(topic).partitions().get(0);
        Checks.require(first.leader() != null && first.leader().id() == broker && first.isr().size() >= inSync, topic + " has " + first);
    }

    void awaitLeader(String topic, int broker, int inSync) throws Exception {
        Checks.eventually(() -> requireLeader(topic, broker, inSync));
    }

    Map<TopicPartition, Long> ends(String topic) throws Exception {
        return reader.endOffsets(partitions(topic));
    }

    /** The sum of the end offsets: how many records were ever written. */
    long written(String topic) throws Exception {
        return ends(topic).values().stream().mapToLong(Long::longValue).sum();
    }

    /** Every record of a topic, by partition and offset. */
    List<ConsumerRecord<String, String>> read(String topic) throws Exception {
        Map<TopicPartition, Long> ends = ends(topic);
        reader.assign(ends.keySet());
        reader.seekToBeginning(ends.keySet());
        List<ConsumerRecord<String, String>> records = pollUntil(reader, ends);
        reader.unsubscribe();
        return records;
    }

    /** The same without aborted records. Waits for open transactions. */
    List<ConsumerRecord<String, String>> readCommitted(String topic) throws Exception {
        try (Consumer<String, String> consumer = consumer(Map.of("isolation.level", "read_committed", "auto.offset.reset", "earliest"))) {
            consumer.assign(partitions(topic));
            return pollUntil(consumer, ends(topic));
        }
    }

    /** Joins a group, reads a topic to its end, and commits. With `reset` none, a missing committed offset is an error. */
    List<ConsumerRecord<String, String>> consume(String group, String topic, String reset) throws Exception {
        try (Consumer<String, String> member = consumer(Map.of("group.id", group, "auto.offset.reset", reset))) {
            member.subscribe(List.of(topic));
            List<ConsumerRecord<String, String>> records = pollUntil(member, ends(topic));
            member.commitSync();
            return records;
        }
    }

    private static List<ConsumerRecord<String, String>> pollUntil(Consumer<String, String> consumer, Map<TopicPartition, Long> ends) {
        List<ConsumerRecord<String, String>> records = new ArrayList<>();
        while (!consumer.assignment().containsAll(ends.keySet())
                || ends.keySet().stream().anyMatch(partition -> consumer.position(partition) < ends.get(partition))) {
            consumer.poll(Duration.ofMillis(100)).forEach(records::add);
        }
        // The sort is stable: the order within a partition stays as the broker served it.
        records.sort((a, b) -> Integer.compare(a.partition(), b.partition()));
        return records;
    }

    /** Asserts that a group has committed the end offset of every partition that has records. */
    void requireCaughtUp(String group, String topic) throws Exception {
        requireOffsets(group, ends(topic));
    }

    void requireOffsets(String group, Map<TopicPartition, Long> ends) throws Exception {
        var committed = result(admin.listConsumerGroupOffsets(group).partitionsToOffsetAndMetadata());
        ends.forEach((partition, end) -> Checks.equal(committed.get(partition) == null ? 0 : committed.get(partition).offset(),
                end, "the offset of " + group + " in " + partition));
    }

    /**
     * Waits until what these topics hold now is fully compacted, and asserts that this removed records from each.
     * The active segment is never cleaned, so `roll` must write to every partition in use.
     */
    String awaitCompaction(Checks.Assertion roll, String... topics) throws Exception {
        Map<TopicPartition, Long> ends = new HashMap<>();
        for (String topic : topics) {
            ends.putAll(ends(topic));
        }
        Map<String, String> removed = new HashMap<>();
        Checks.eventually(() -> {
            roll.run();
            for (String topic : topics) {
                if (!removed.containsKey(topic)) {
                    removed.put(topic, requireCompacted(topic, ends));
                }
            }
        });
        return "removed " + String.join(", ", Arrays.stream(topics).map(removed::get).toList());
    }

    private String requireCompacted(String topic, Map<TopicPartition, Long> ends) throws Exception {
        Set<String> keys = new HashSet<>();
        for (ConsumerRecord<String, String> record : read(topic)) {
            if (record.offset() < ends.get(new TopicPartition(topic, record.partition()))) {
                Checks.require(keys.add(record.key()), topic + " still has several records of the key " + record.key());
            }
        }
        long written = partitions(topic).stream().mapToLong(ends::get).sum();
        Checks.require(keys.size() < written, "no record was removed from " + topic);
        return (written - keys.size()) + " of " + written + " records of " + topic;
    }
}
