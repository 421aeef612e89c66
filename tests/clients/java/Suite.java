import java.io.File;
import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collection;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Random;
import java.util.Set;
import java.util.TreeMap;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Future;
import java.util.concurrent.Semaphore;
import java.util.concurrent.atomic.AtomicReference;
import java.util.stream.Collectors;
import java.util.stream.IntStream;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.AlterConfigOp;
import org.apache.kafka.clients.admin.Config;
import org.apache.kafka.clients.admin.ConfigEntry;
import org.apache.kafka.clients.admin.CreateTopicsOptions;
import org.apache.kafka.clients.admin.DescribeClusterResult;
import org.apache.kafka.clients.admin.LogDirDescription;
import org.apache.kafka.clients.admin.NewPartitionReassignment;
import org.apache.kafka.clients.admin.NewPartitions;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.admin.OffsetSpec;
import org.apache.kafka.clients.admin.ProducerState;
import org.apache.kafka.clients.admin.RecordsToDelete;
import org.apache.kafka.clients.admin.TopicDescription;
import org.apache.kafka.clients.consumer.CloseOptions;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.OffsetOutOfRangeException;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.clients.producer.RecordMetadata;
import org.apache.kafka.common.ElectionType;
import org.apache.kafka.common.Node;
import org.apache.kafka.common.TopicCollection;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.Uuid;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.errors.ElectionNotNeededException;
import org.apache.kafka.common.errors.InvalidConfigurationException;
import org.apache.kafka.common.errors.InvalidPartitionsException;
import org.apache.kafka.common.errors.InvalidReplicaAssignmentException;
import org.apache.kafka.common.errors.InvalidReplicationFactorException;
import org.apache.kafka.common.errors.InvalidTopicException;
import org.apache.kafka.common.errors.NoReassignmentInProgressException;
import org.apache.kafka.common.errors.RecordTooLargeException;
import org.apache.kafka.common.errors.TopicExistsException;
import org.apache.kafka.common.errors.UnknownTopicIdException;
import org.apache.kafka.common.errors.UnknownTopicOrPartitionException;
import org.apache.kafka.common.header.Header;
import org.apache.kafka.common.header.internals.RecordHeader;
import org.apache.kafka.common.record.TimestampType;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.serialization.ByteArraySerializer;

/** Runs Kafka's own Java clients against brokers: the checks of ../suite.py, and the calls that only these clients have. */
public final class Suite {
    private static final List<String> CODECS = List.of("none", "gzip", "snappy", "lz4", "zstd");
    private static final int KEPT = 150;
    private static final int LOAD_PARTITIONS = 6;

    private final Report report = new Report();
    private final String bootstrap;
    private final String prefix;
    private final Admin admin;
    private final KafkaConsumer<byte[], byte[]> consumer;

    /** A record to write. Bytes are compared as text of one character each. */
    private record Item(String key, String value, List<Header> headers, long time) {
        ProducerRecord<byte[], byte[]> to(String topic, int partition) {
            return new ProducerRecord<>(topic, partition, time, bytes(key), bytes(value), headers);
        }

        String at(long offset) {
            return describe(offset, TimestampType.CREATE_TIME, time, key, value, headers);
        }
    }

    private Suite(String bootstrap, String prefix) {
        this.bootstrap = bootstrap;
        this.prefix = prefix + "-java";
        this.admin = Admin.create(Security.with(Map.of("bootstrap.servers", bootstrap)));
        this.consumer = consumer(Map.of("fetch.max.wait.ms", 50));
    }

    public static void main(String[] arguments) throws Exception {
        Map<String, String> options = new HashMap<>(Map.of("--phase", "all"));
        for (int place = 0; place + 1 < arguments.length; place += 2) {
            options.put(arguments[place], arguments[place + 1]);
        }
        String prefix = options.get("--prefix");
        if (options.get("--phase").equals("dump")) {
            Report report = new Report();
            new Tools(report, "", "").dump(new File(options.get("--logs")));
            end(report);
        }
        Suite suite = new Suite(options.get("--bootstrap"), prefix);
        switch (options.get("--phase")) {
            case "all" -> suite.everything();
            case "write" -> suite.report.check("write", suite::writeKept);
            case "check" -> suite.report.check("kept", suite::checkKept);
            case "load" -> suite.load(new File(options.get("--until")));
            default -> throw new IllegalArgumentException("unknown phase");
        }
        end(suite.report);
    }

    /** Threads of a client that hangs must not keep the process. */
    private static void end(Report report) {
        System.out.flush();
        Runtime.getRuntime().halt(report.failed ? 1 : 0);
    }

    private void everything() {
        report.check("cluster", this::cluster);
        report.check("topics", this::topics);
        report.check("codec-topic", () -> create("codecs", 2 * CODECS.size(), Map.of("segment.ms", "1")));
        for (int number = 0; number < CODECS.size(); number++) {
            String codec = CODECS.get(number);
            int partition = 2 * number;
            report.check(codec + "-idempotent", () -> codec(codec, partition, true));
            report.check(codec, () -> codec(codec, partition + 1, false));
        }
        report.check("compressed", this::compressed);
        for (String codec : CODECS) {
            report.check("recompressed-" + codec, () -> recompressed(codec));
        }
        report.check("acks", this::acks);
        report.check("offsets", this::offsets);
        report.check("times", this::times);
        report.check("append-time", this::appendTime);
        report.check("large", this::large);
        report.check("many-partitions", this::manyPartitions);
        report.check("waiting", this::waiting);
        report.check("settings", this::settings);
        report.check("more-partitions", this::morePartitions);
        report.check("delete-records", this::deleteRecords);
        report.check("delete-topic", this::deleteTopic);
        report.check("elect-leaders", this::electLeaders);
        report.check("reassignments", this::reassignments);
        report.check("chosen-replicas", this::chosenReplicas);
        report.check("producers", this::producers);
        report.check("log-dirs", this::logDirs);
        wrongCalls();
        new Tools(report, bootstrap, prefix).all();
    }

    private String topic(String name) {
        return prefix + "-" + name;
    }

    /** Creates a topic and waits until the brokers know it. */
    private String create(String name, int partitions, Map<String, String> configs) throws Exception {
        String topic = topic(name);
        admin.createTopics(List.of(new NewTopic(topic, partitions, (short) 1).configs(configs))).all().get();
        partitions(topic, partitions);
        return topic;
    }

    private void partitions(String topic, int expected) throws Exception {
        Report.eventually(() -> {
            try {
                return describe(topic).partitions().size();
            } catch (ExecutionException error) {
                return 0;
            }
        }, expected, "its number of partitions");
    }

    private TopicDescription describe(String topic) throws Exception {
        return admin.describeTopics(List.of(topic)).allTopicNames().get().get(topic);
    }

    private KafkaProducer<byte[], byte[]> producer(Map<String, Object> settings) {
        Map<String, Object> all = Security.with(Map.of("bootstrap.servers", bootstrap, "max.request.size", 9 << 20));
        all.putAll(settings);
        return new KafkaProducer<>(all, new ByteArraySerializer(), new ByteArraySerializer());
    }

    private KafkaConsumer<byte[], byte[]> consumer(Map<String, Object> settings) {
        Map<String, Object> all = Security.with(Map.of("bootstrap.servers", bootstrap, "auto.offset.reset", "none"));
        all.putAll(settings);
        return new KafkaConsumer<>(all, new ByteArrayDeserializer(), new ByteArrayDeserializer());
    }

    /** Writes records and checks that they have the offsets from `first` on. */
    private void write(String topic, int partition, long first, List<Item> items, Map<String, Object> settings) throws Exception {
        try (var producer = producer(settings)) {
            write(producer, topic, partition, first, items);
        }
    }

    private void write(KafkaProducer<byte[], byte[]> producer, String topic, int partition, long first, List<Item> items)
            throws Exception {
        List<Future<RecordMetadata>> answers = new ArrayList<>();
        for (Item item : items) {
            answers.add(producer.send(item.to(topic, partition)));
        }
        producer.flush();
        for (Future<RecordMetadata> answer : answers) {
            Report.equal(answer.get().offset(), first++, "the offset");
        }
    }

    private void write(String topic, int partition, long first, List<Item> items) throws Exception {
        write(topic, partition, first, items, Map.of());
    }

    /** Reads partitions from offsets to the ends, as text. */
    private Map<Integer, List<String>> read(String topic, Map<Integer, Long> starts) {
        Map<TopicPartition, Long> from = new HashMap<>();
        starts.forEach((partition, offset) -> from.put(new TopicPartition(topic, partition), offset));
        consumer.assign(from.keySet());
        from.forEach(consumer::seek);
        Map<TopicPartition, Long> ends = consumer.endOffsets(from.keySet());
        Map<Integer, List<String>> found = new TreeMap<>();
        starts.keySet().forEach(partition -> found.put(partition, new ArrayList<>()));
        // An offset beyond the end is asked for as well, as only the broker can refuse it.
        while (ends.entrySet().stream().anyMatch(end -> consumer.position(end.getKey()) != end.getValue())) {
            consumer.poll(Duration.ofSeconds(1)).forEach(record -> found.get(record.partition()).add(describe(record)));
        }
        return found;
    }

    private List<String> read(String topic, long offset) {
        return read(topic, Map.of(0, offset)).get(0);
    }

    private static String describe(ConsumerRecord<byte[], byte[]> record) {
        List<Header> headers = Arrays.asList(record.headers().toArray());
        return describe(record.offset(), record.timestampType(), record.timestamp(), text(record.key()), text(record.value()), headers);
    }

    private static String describe(long offset, TimestampType type, long time, String key, String value, List<Header> headers) {
        String pairs = headers.stream().map(header -> header.key() + "=" + text(header.value())).collect(Collectors.joining(","));
        return offset + "|" + type + " " + time + "|" + key + "|" + value + "|" + pairs;
    }

    private static String text(byte[] bytes) {
        return bytes == null ? null : new String(bytes, StandardCharsets.ISO_8859_1);
    }

    private static byte[] bytes(String text) {
        return text == null ? null : text.getBytes(StandardCharsets.ISO_8859_1);
    }

    private static Header header(String name, String value) {
        return new RecordHeader(name, bytes(value));
    }

    /** One of each kind: empty is not null, names of headers repeat, bytes are any bytes. */
    private static List<Item> samples(int padding) {
        long now = System.currentTimeMillis();
        String every = IntStream.range(0, 256).mapToObj(Character::toString).collect(Collectors.joining());
        List<Header> headers = List.of(header("a", "1"), header("a", "2"), header("", ""), header("null", null),
                header("gr\u00fc\u00df", every));
        return List.of(
                new Item("key", "value" + "-".repeat(padding), List.of(), now),
                new Item(null, "", List.of(), now + 1),
                new Item("", null, List.of(), now + 2),
                new Item(every, every, headers, now + 3),
                new Item(null, null, List.of(header("h", "")), now));
    }

    private static List<String> numbered(List<Item> items, long first) {
        return IntStream.range(0, items.size()).mapToObj(number -> items.get(number).at(first + number)).toList();
    }

    private static List<Item> both(List<Item> one, List<Item> other) {
        List<Item> all = new ArrayList<>(one);
        all.addAll(other);
        return all;
    }

    private static Item item(String value) {
        return new Item(null, value, List.of(), System.currentTimeMillis());
    }

    private static String random(int size) {
        byte[] bytes = new byte[size];
        new Random(size).nextBytes(bytes);
        return text(bytes);
    }

    private void cluster() throws Exception {
        DescribeClusterResult cluster = admin.describeCluster();
        Collection<Node> nodes = cluster.nodes().get();
        Report.equal(nodes.contains(cluster.controller().get()), true, "whether the controller is a broker");
        Report.equal(cluster.clusterId().get() != null, true, "whether the cluster has an id");
    }

    private void topics() throws Exception {
        String topic = topic("three");
        NewTopic three = new NewTopic(topic, Optional.of(3), Optional.empty());
        admin.createTopics(List.of(three), new CreateTopicsOptions().validateOnly(true)).all().get();
        Report.equal(admin.listTopics().names().get().contains(topic), false, "whether it is listed before");
        Report.equal(admin.createTopics(List.of(three)).numPartitions(topic).get(), 3, "its number of partitions");
        partitions(topic, 3);
        TopicDescription description = describe(topic);
        Report.equal(admin.listTopics().namesToListings().get().get(topic).topicId(), description.topicId(), "its id");
        var byId = admin.describeTopics(TopicCollection.ofTopicIds(List.of(description.topicId()))).allTopicIds().get();
        Report.equal(byId.get(description.topicId()).name(), topic, "the name of its id");
    }

    /** Two batches come back as they were. */
    private void codec(String codec, int partition, boolean idempotent) throws Exception {
        String topic = topic("codecs");
        List<Item> first = samples(5000);
        List<Item> second = samples(0);
        Map<String, Object> settings = Map.of("compression.type", codec, "enable.idempotence", idempotent, "linger.ms", 5);
        write(topic, partition, 0, first, settings);
        write(topic, partition, 5, second, settings);
        Report.equal(read(topic, Map.of(partition, 0L)).get(partition), numbered(both(first, second), 0), "what was read");
    }

    private void compressed() throws Exception {
        String topic = create("small", 1, Map.of("max.message.bytes", "2000"));
        Item wide = item("wide ".repeat(4000));
        for (int number = 1; number < CODECS.size(); number++) {
            write(topic, 0, number - 1, List.of(wide), Map.of("compression.type", CODECS.get(number)));
        }
        Report.equal(read(topic, 0), numbered(List.of(wide, wide, wide, wide), 0), "what was read");
    }

    /** The client reads what the broker compressed, in several blocks. */
    private void recompressed(String codec) throws Exception {
        String topic = create("stores-" + codec, 1, Map.of("compression.type", codec.replace("none", "uncompressed")));
        List<Item> items = List.of(item("wide ".repeat(40000)), item("narrow"));
        write(topic, 0, 0, items, Map.of("compression.type", codec.equals("none") ? "gzip" : "none"));
        Report.equal(read(topic, 0), numbered(items, 0), "what was read");
    }

    private void acks() throws Exception {
        String topic = create("acks", 1, Map.of());
        List<Item> items = samples(0);
        try (var producer = producer(Map.of("acks", "0", "enable.idempotence", false))) {
            items.forEach(item -> producer.send(item.to(topic, 0)));
        }
        // Nobody says when these are there.
        Report.eventually(() -> offset(topic, OffsetSpec.latest()), 5L, "the end");
        write(topic, 0, 5, items, Map.of("acks", "1", "enable.idempotence", false));
        Report.equal(read(topic, 0), numbered(both(items, items), 0), "what was read");
    }

    private long offset(String topic, OffsetSpec which) throws Exception {
        TopicPartition partition = new TopicPartition(topic, 0);
        return admin.listOffsets(Map.of(partition, which)).partitionResult(partition).get().offset();
    }

    /** Reads begin where they shall, also within a compressed batch. */
    private void offsets() throws Exception {
        String topic = create("offsets", 1, Map.of());
        List<Item> items = IntStream.range(0, 100).mapToObj(number -> item("" + number)).toList();
        write(topic, 0, 0, items, Map.of("compression.type", "gzip"));
        Report.equal(offset(topic, OffsetSpec.earliest()), 0L, "the start");
        Report.equal(offset(topic, OffsetSpec.latest()), 100L, "the end");
        for (int start : List.of(1, 57, 99, 100)) {
            Report.equal(read(topic, start), numbered(items.subList(start, 100), start), "from " + start + " on");
        }
    }

    private void times() throws Exception {
        String topic = create("times", 1, Map.of());
        long start = System.currentTimeMillis() - 60_000;
        long next = 0;
        for (int seconds : List.of(10, 30, 20, 40, 40, 5)) {
            write(topic, 0, next++, List.of(new Item(null, "v", List.of(), start + 1000 * seconds)));
        }
        Map<Integer, Long> expected = Map.of(0, 0L, 10, 0L, 11, 1L, 20, 1L, 31, 3L, 40, 3L, 41, -1L);
        for (var one : expected.entrySet()) {
            long found = offset(topic, OffsetSpec.forTimestamp(start + 1000 * one.getKey()));
            Report.equal(found, one.getValue(), "the first from " + one.getKey() + " s on");
        }
        Report.equal(offset(topic, OffsetSpec.maxTimestamp()), 3L, "the first of the latest time");
        TopicPartition partition = new TopicPartition(topic, 0);
        var found = consumer.offsetsForTimes(Map.of(partition, start + 11_000)).get(partition);
        Report.equal(List.of(found.offset(), found.timestamp()), List.of(1L, start + 30_000), "what a consumer finds");
    }

    private void appendTime() throws Exception {
        String topic = create("append-time", 1, Map.of("message.timestamp.type", "LogAppendTime"));
        long before = System.currentTimeMillis();
        RecordMetadata answer;
        try (var producer = producer(Map.of())) {
            answer = producer.send(new Item("k", "v", List.of(), 1).to(topic, 0)).get();
        }
        long after = System.currentTimeMillis();
        boolean near = answer.timestamp() >= before - 1000 && answer.timestamp() <= after + 1000;
        Report.equal(near, true, "whether the answer has the time of the broker");
        String expected = describe(0, TimestampType.LOG_APPEND_TIME, answer.timestamp(), "k", "v", List.of());
        Report.equal(read(topic, 0), List.of(expected), "what was read");
    }

    /** More than consumers ask for at once, next to small ones. */
    private void large() throws Exception {
        String topic = create("large", 1, Map.of("max.message.bytes", "8388608"));
        List<Item> items = List.of(item(random(10)), item(random(5 << 20)), item(random(11)), item(random(1 << 20)));
        write(topic, 0, 0, items);
        Report.equal(read(topic, 0), numbered(items, 0), "what was read");
    }

    private void manyPartitions() throws Exception {
        int count = 40;
        String topic = create("many", count, Map.of());
        Map<Integer, Long> starts = new HashMap<>();
        Map<Integer, List<String>> expected = new TreeMap<>();
        try (var producer = producer(Map.of())) {
            for (int partition = 0; partition < count; partition++) {
                Item item = item("v" + partition);
                producer.send(item.to(topic, partition));
                starts.put(partition, 0L);
                expected.put(partition, List.of(item.at(0)));
            }
        }
        Report.equal(read(topic, starts), expected, "what was read");
    }

    /** A consumer that waits at the end hears of a record when it comes, and not when its time is over. */
    private void waiting() throws Exception {
        String topic = create("waiting", 1, Map.of());
        TopicPartition partition = new TopicPartition(topic, 0);
        var patient = consumer(Map.of("fetch.max.wait.ms", 60_000, "request.timeout.ms", 90_000));
        try (var producer = producer(Map.of())) {
            patient.assign(Set.of(partition));
            patient.seek(partition, 0);
            Report.equal(patient.poll(Duration.ofMillis(300)).count(), 0, "the number of records before");
            Item item = item("at last");
            producer.send(item.to(topic, 0)).get();
            var found = patient.poll(Duration.ofSeconds(55));
            Report.equal(found.count() == 1 ? describe(found.iterator().next()) : "nothing", item.at(0), "what was read");
        } finally {
            // It would wait for its last fetch.
            patient.close(CloseOptions.timeout(Duration.ZERO));
        }
    }

    private ConfigEntry setting(String topic, String name) throws Exception {
        ConfigResource resource = new ConfigResource(ConfigResource.Type.TOPIC, topic);
        Config config = admin.describeConfigs(List.of(resource)).all().get().get(resource);
        return config.get(name);
    }

    private void alter(String topic, String name, String value, AlterConfigOp.OpType kind) throws Exception {
        ConfigResource resource = new ConfigResource(ConfigResource.Type.TOPIC, topic);
        admin.incrementalAlterConfigs(Map.of(resource, List.of(new AlterConfigOp(new ConfigEntry(name, value), kind)))).all().get();
    }

    private void settings() throws Exception {
        String topic = create("settings", 1, Map.of("retention.ms", "3600000"));
        Report.equal(setting(topic, "retention.ms").value(), "3600000", "retention.ms");
        Report.equal(setting(topic, "retention.ms").source(), ConfigEntry.ConfigSource.DYNAMIC_TOPIC_CONFIG, "its source");
        Report.equal(setting(topic, "retention.bytes").source(), ConfigEntry.ConfigSource.DEFAULT_CONFIG, "the source of retention.bytes");
        alter(topic, "retention.bytes", "1000000", AlterConfigOp.OpType.SET);
        Report.eventually(() -> setting(topic, "retention.bytes").value(), "1000000", "retention.bytes");
        alter(topic, "retention.ms", null, AlterConfigOp.OpType.DELETE);
        Report.eventually(() -> setting(topic, "retention.ms").value(), "604800000", "retention.ms");
    }

    private void grow(String topic, int partitions) throws Exception {
        admin.createPartitions(Map.of(topic, NewPartitions.increaseTo(partitions))).all().get();
    }

    private void morePartitions() throws Exception {
        String topic = create("grows", 1, Map.of());
        grow(topic, 3);
        partitions(topic, 3);
        List<Item> items = samples(0);
        write(topic, 2, 0, items);
        Report.equal(read(topic, Map.of(2, 0L)).get(2), numbered(items, 0), "what was read");
    }

    private long cut(String topic, long offset) throws Exception {
        TopicPartition partition = new TopicPartition(topic, 0);
        var answers = admin.deleteRecords(Map.of(partition, RecordsToDelete.beforeOffset(offset))).lowWatermarks();
        return answers.get(partition).get().lowWatermark();
    }

    private void deleteRecords() throws Exception {
        String topic = create("cut", 1, Map.of());
        List<Item> items = samples(0);
        write(topic, 0, 0, items);
        Report.equal(cut(topic, 3), 3L, "the first one left");
        Report.equal(offset(topic, OffsetSpec.earliest()), 3L, "the start");
        Report.equal(read(topic, 3), numbered(items.subList(3, 5), 3), "what was read");
    }

    /** A topic of the same name begins anew, with an id of its own; an idempotent producer goes on. */
    private void deleteTopic() throws Exception {
        String topic = create("deleted", 1, Map.of());
        try (var producer = producer(Map.of())) {
            write(producer, topic, 0, 0, samples(0));
            recreate(topic);
            List<Item> items = samples(0);
            write(producer, topic, 0, 0, items);
            Report.equal(read(topic, 0), numbered(items, 0), "what was read");
        }
    }

    private void recreate(String topic) throws Exception {
        var id = describe(topic).topicId();
        admin.deleteTopics(TopicCollection.ofTopicIds(List.of(id))).all().get();
        Report.eventually(() -> admin.listTopics().names().get().contains(topic), false, "whether it is listed");
        create("deleted", 1, Map.of());
        Report.equal(describe(topic).topicId().equals(id), false, "whether it has the old id");
    }

    private void electLeaders() throws Exception {
        TopicPartition partition = new TopicPartition(topic("three"), 0);
        Optional<Throwable> answer = admin.electLeaders(ElectionType.PREFERRED, Set.of(partition)).partitions().get().get(partition);
        Report.equal(answer.map(Throwable::getClass), Optional.of(ElectionNotNeededException.class), "the answer");
    }

    private void reassignments() throws Exception {
        TopicPartition partition = new TopicPartition(topic("three"), 0);
        List<Integer> replicas = describe(topic("three")).partitions().get(0).replicas().stream().map(Node::id).toList();
        move(partition, replicas);
        Report.eventually(() -> admin.listPartitionReassignments(Set.of(partition)).reassignments().get(), Map.of(), "the moves");
        report.refused("no-move-to-cancel", NoReassignmentInProgressException.class,
                () -> move(partition, null));
        report.refused("move-to-unknown-broker", InvalidReplicaAssignmentException.class,
                () -> move(partition, List.of(987)));
    }

    private void chosenReplicas() throws Exception {
        List<Integer> home = List.of(describe(topic("three")).partitions().get(0).replicas().get(0).id());
        String topic = topic("chosen");
        admin.createTopics(List.of(new NewTopic(topic, Map.of(0, home, 1, home)))).all().get();
        partitions(topic, 2);
        report.refused("too-few-chosen", InvalidReplicaAssignmentException.class,
                () -> admin.createPartitions(Map.of(topic, NewPartitions.increaseTo(4, List.of(home)))).all().get());
        report.refused("chosen-nowhere", InvalidReplicaAssignmentException.class,
                () -> admin.createTopics(List.of(new NewTopic(topic("nowhere"), Map.of(0, List.of(987))))).all().get());
        admin.createPartitions(Map.of(topic, NewPartitions.increaseTo(3, List.of(home)))).all().get();
        partitions(topic, 3);
        for (var partition : describe(topic).partitions()) {
            Report.equal(partition.replicas().stream().map(node -> broker(node.id())).toList(), List.of(broker(home.get(0))),
                    "replicas of " + partition.partition());
        }
    }

    /** On a shard-aware listener, an assignment chooses the broker and the broker chooses the shard. */
    private static int broker(int id) {
        return id % 1_000_000;
    }

    /** Moves a partition to other brokers, or ends that (null). */
    private Void move(TopicPartition partition, List<Integer> replicas) throws Exception {
        Optional<NewPartitionReassignment> to = Optional.ofNullable(replicas).map(NewPartitionReassignment::new);
        return admin.alterPartitionReassignments(Map.of(partition, to)).all().get();
    }

    private void producers() throws Exception {
        TopicPartition partition = new TopicPartition(topic("offsets"), 0);
        List<ProducerState> states = admin.describeProducers(List.of(partition)).partitionResult(partition).get().activeProducers();
        Report.equal(states.stream().map(ProducerState::lastSequence).toList(), List.of(99), "the last number of each producer");
    }

    private void logDirs() throws Exception {
        TopicPartition partition = new TopicPartition(topic("large"), 0);
        int leader = describe(partition.topic()).partitions().get(0).leader().id();
        Map<String, LogDirDescription> directories = admin.describeLogDirs(List.of(leader)).allDescriptions().get().get(leader);
        List<Boolean> sizes = directories.values().stream().map(one -> one.replicaInfos().get(partition)).filter(info -> info != null)
                .map(info -> info.size() > 6 << 20).toList();
        Report.equal(sizes, List.of(true), "whether each directory with it holds more than 6 MB of it");
        List<Boolean> space = directories.values().stream()
                .map(one -> one.usableBytes().getAsLong() > 0 && one.usableBytes().getAsLong() < one.totalBytes().getAsLong()).toList();
        Report.equal(space, List.of(true), "whether some of the space is free");
    }

    private void wrongCalls() {
        String there = topic("three");
        String nowhere = topic("nowhere");
        report.refused("large-record", RecordTooLargeException.class, () -> {
            write(topic("small"), 0, 4, List.of(item(random(3000))));
            return "it was taken";
        });
        report.refused("offset-beyond-end", OffsetOutOfRangeException.class, () -> read(there, 1000));
        report.refused("deleted-offset", OffsetOutOfRangeException.class, () -> read(topic("cut"), 2));
        report.refused("delete-beyond-end", org.apache.kafka.common.errors.OffsetOutOfRangeException.class,
                () -> cut(topic("cut"), 99));
        report.refused("create-twice", TopicExistsException.class, () -> create("three", 1, Map.of()));
        report.refused("topic-name", InvalidTopicException.class, () -> create("not valid!", 1, Map.of()));
        report.refused("no-partitions", InvalidPartitionsException.class, () -> create("nowhere", 0, Map.of()));
        report.refused("too-many-replicas", InvalidReplicationFactorException.class,
                () -> admin.createTopics(List.of(new NewTopic(nowhere, 1, (short) 99))).all().get());
        report.refused("unknown-setting", InvalidConfigurationException.class, () -> create("nowhere", 1, Map.of("no.such.setting", "1")));
        report.refused("wrong-setting", InvalidConfigurationException.class, () -> create("nowhere", 1, Map.of("retention.ms", "soon")));
        report.refused("alter-unknown-setting", InvalidConfigurationException.class, () -> {
            alter(there, "no.such.setting", "1", AlterConfigOp.OpType.SET);
            return "it was taken";
        });
        report.refused("describe-unknown-topic", UnknownTopicOrPartitionException.class, () -> describe(nowhere));
        report.refused("describe-unknown-id", UnknownTopicIdException.class,
                () -> admin.describeTopics(TopicCollection.ofTopicIds(List.of(Uuid.randomUuid()))).allTopicIds().get());
        report.refused("settings-of-unknown-topic", UnknownTopicOrPartitionException.class, () -> setting(nowhere, "retention.ms"));
        report.refused("fewer-partitions", InvalidPartitionsException.class, () -> {
            grow(there, 2);
            return "it was taken";
        });
        report.refused("delete-unknown-topic", UnknownTopicOrPartitionException.class,
                () -> admin.deleteTopics(List.of(nowhere)).all().get());
    }

    /** What belongs at an offset, so that two processes agree without a word. */
    private static List<Item> kept(int partition, long first, long end) {
        List<Item> items = new ArrayList<>();
        for (long offset = first; offset < end; offset++) {
            List<Header> headers = List.of(header("o", "" + offset));
            items.add(new Item("" + partition, ("record " + offset).repeat(20), headers, 1_700_000_000_000L + offset));
        }
        return items;
    }

    private void writeKept() throws Exception {
        String topic = create("kept", CODECS.size(), Map.of("retention.ms", "-1"));
        for (int partition = 0; partition < CODECS.size(); partition++) {
            write(topic, partition, 0, kept(partition, 0, KEPT), Map.of("compression.type", CODECS.get(partition)));
        }
    }

    /** All there once, and writing goes on. */
    private void checkKept() throws Exception {
        String topic = topic("kept");
        for (int partition = 0; partition < CODECS.size(); partition++) {
            List<String> found = read(topic, Map.of(partition, 0L)).get(partition);
            long end = Math.max(found.size(), KEPT);
            Report.equal(found, numbered(kept(partition, 0, end), 0), "partition " + partition);
            List<Item> more = kept(partition, end, end + 5);
            write(topic, partition, end, more);
            Report.equal(read(topic, Map.of(partition, end)).get(partition), numbered(more, end), "what was written on");
        }
    }

    /** Numbers to each partition while brokers are killed, then nothing lost, doubled or out of order. */
    private void load(File until) {
        String topic = topic("load");
        Map<String, Long> offsets = new ConcurrentHashMap<>();
        Follower follower = new Follower(topic);
        report.check("load", 600, () -> {
            NewTopic replicated = new NewTopic(topic, LOAD_PARTITIONS, (short) 3).configs(Map.of("min.insync.replicas", "2"));
            admin.createTopics(List.of(replicated)).all().get();
            follower.start();
            AtomicReference<Exception> failure = new AtomicReference<>();
            Semaphore room = new Semaphore(1000);
            try (var producer = producer(Map.of())) {
                for (int number = 0; !until.exists(); number++) {
                    for (int partition = 0; partition < LOAD_PARTITIONS; partition++) {
                        String name = partition + "|" + number;
                        room.acquire();
                        producer.send(new ProducerRecord<>(topic, partition, null, bytes("" + number)), (answer, error) -> {
                            room.release();
                            if (error == null) {
                                offsets.put(name, answer.offset());
                            } else {
                                failure.set(error);
                            }
                        });
                    }
                    if (number == 100) {
                        System.out.println("# java writes");
                    }
                    Thread.sleep(5); // steady, so that brokers are killed amid it and not after
                }
            }
            Report.equal(failure.get(), null, "what went wrong");
            Report.equal(offsets.size() >= 100 * LOAD_PARTITIONS, true, "whether there was time for 100 numbers");
        });
        report.check("load-kept", 150, () -> {
            Map<Integer, Long> starts = new HashMap<>();
            IntStream.range(0, LOAD_PARTITIONS).forEach(partition -> starts.put(partition, 0L));
            read(topic, starts).forEach((partition, found) -> {
                long last = -1;
                for (String record : found) {
                    String[] parts = record.split("\\|");
                    long number = Long.parseLong(parts[3]);
                    if (number <= last) {
                        throw new IllegalStateException(number + " comes after " + last + " in partition " + partition);
                    }
                    last = number;
                    // An answer may have no offset when it is that to a repetition.
                    Long answered = offsets.remove(partition + "|" + number);
                    if (answered != null && answered != -1 && answered != Long.parseLong(parts[0])) {
                        throw new IllegalStateException(number + " is at " + parts[0] + ", not at " + answered);
                    }
                }
            });
            Report.equal(offsets, Map.of(), "what is lost");
        });
        report.check("load-followed", 150, follower::finish);
    }

    /** Reads on with one consumer while leaders change. */
    private final class Follower extends Thread {
        private final KafkaConsumer<byte[], byte[]> consumer = consumer(Map.of("fetch.max.wait.ms", 50));
        private final Map<Integer, Long> starts = new HashMap<>();
        private final Map<Integer, List<String>> found = new HashMap<>();
        private final String topic;
        private volatile boolean over;
        private volatile Exception failure;

        Follower(String topic) {
            this.topic = topic;
            setDaemon(true);
            IntStream.range(0, LOAD_PARTITIONS).forEach(partition -> starts.put(partition, 0L));
            starts.keySet().forEach(partition -> found.put(partition, new ArrayList<>()));
        }

        @Override
        public void run() {
            List<TopicPartition> all = starts.keySet().stream().map(partition -> new TopicPartition(topic, partition)).toList();
            try (consumer) {
                consumer.assign(all);
                consumer.seekToBeginning(all);
                while (!over || consumer.endOffsets(all).entrySet().stream().anyMatch(end -> consumer.position(end.getKey()) < end.getValue())) {
                    consumer.poll(Duration.ofMillis(100)).forEach(record -> found.get(record.partition()).add(describe(record)));
                }
            } catch (Exception error) {
                failure = error;
            }
        }

        /** What it read must be what is there. */
        void finish() throws Exception {
            over = true;
            join();
            Report.equal(failure, null, "what went wrong");
            Report.equal(found, read(topic, starts), "what was read while leaders changed");
        }
    }
}
