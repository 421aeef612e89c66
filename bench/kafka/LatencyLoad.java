import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.nio.ByteBuffer;
import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.HashMap;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.Random;
import java.util.concurrent.TimeoutException;
import java.util.concurrent.locks.LockSupport;
import java.util.stream.IntStream;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.serialization.ByteArraySerializer;

/**
 * The clients of `scripts/compare --distance`. Each line `ADDRESS TOPIC RATE SECONDS [KEY=VALUE]...` on the standard
 * input is one run, which prints a line of JSON. A topic is created with these settings at its first run. Its clients
 * then stay connected, so that later runs give the JIT compilers nothing new.
 */
final class LatencyLoad {
    static final short REPLICAS = 3;
    private static final int PARTITIONS = 6;
    /** Kafka serves one request of a connection at a time, so a single producer would mostly wait for itself. */
    private static final int PRODUCERS = 8;
    static final int VALUE_BYTES = 1000;
    private static final double LEAD_IN_SECONDS = 0.3;
    static final long TIMEOUT_NANOS = Duration.ofMinutes(2).toNanos();

    private final String topic;
    private final Admin admin;
    private final List<KafkaProducer<byte[], byte[]>> producers = new ArrayList<>();
    private final KafkaConsumer<byte[], byte[]> consumer;

    /** When each record is due. Latency counts from then, so a stall also counts for the records that it holds back. */
    private record Schedule(long start, int rate, int count) {
        long due(int index) {
            return start + index * 1_000_000_000L / rate;
        }
    }

    public static void main(String[] arguments) throws Exception {
        Thread.setDefaultUncaughtExceptionHandler((thread, error) -> fail(error));
        var loads = new HashMap<String, LatencyLoad>();
        var input = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
        for (String line = input.readLine(); line != null; line = input.readLine()) {
            String[] words = line.split(" ");
            if (!loads.containsKey(words[1])) {
                loads.put(words[1], new LatencyLoad(words[0], words[1], List.of(words).subList(4, words.length)));
            }
            System.out.println(loads.get(words[1]).run(Integer.parseInt(words[2]), Double.parseDouble(words[3])));
        }
    }

    static void fail(Throwable error) {
        error.printStackTrace();
        System.exit(1);
    }

    private LatencyLoad(String address, String topic, List<String> settings) throws Exception {
        this.topic = topic;
        admin = Admin.create(Map.of("bootstrap.servers", address));
        createTopic(admin, topic, settings);
        Map<String, Object> reading = Map.of("bootstrap.servers", address, "allow.auto.create.topics", false);
        consumer = new KafkaConsumer<>(reading, new ByteArrayDeserializer(), new ByteArrayDeserializer());
        consumer.assign(IntStream.range(0, PARTITIONS).mapToObj(index -> new TopicPartition(topic, index)).toList());
        // Waits until every leader serves its partition.
        consumer.assignment().forEach(consumer::position);
        Map<String, Object> writing = Map.of("bootstrap.servers", address, "acks", "all", "linger.ms", 0);
        while (producers.size() < PRODUCERS) {
            producers.add(new KafkaProducer<>(writing, new ByteArraySerializer(), new ByteArraySerializer()));
        }
    }

    static void createTopic(Admin admin, String topic, List<String> settings) throws Exception {
        long start = System.nanoTime();
        while (admin.describeCluster().nodes().get().size() < REPLICAS) {
            checkTimeout(start, "all brokers to register");
            Thread.sleep(200);
        }
        var configs = new HashMap<>(Map.of("min.insync.replicas", "2"));
        settings.stream().map(setting -> setting.split("=", 2)).forEach(pair -> configs.put(pair[0], pair[1]));
        admin.createTopics(List.of(new NewTopic(topic, PARTITIONS, REPLICAS).configs(configs))).all().get();
    }

    private String run(int rate, double seconds) throws Exception {
        // Keeps the clients' own collections out of a short run.
        System.gc();
        int leadIn = (int) (rate * LEAD_IN_SECONDS);
        var schedule = new Schedule(System.nanoTime(), rate, leadIn + (int) Math.ceil(rate * seconds));
        long[] acknowledged = new long[schedule.count()];
        var sender = new Thread(() -> produce(schedule, acknowledged));
        sender.start();
        long[] delivered = consume(schedule);
        double reached = schedule.count() * 1e9 / (System.nanoTime() - schedule.start());
        sender.join();
        return String.format(
            Locale.ROOT,
            "{\"p50_ms\": %.3f, \"p99_ms\": %.3f, \"ack_p50_ms\": %.3f, \"reached\": %.1f, \"under_replicated\": %d}",
            millis(delivered, leadIn, 0.5), millis(delivered, leadIn, 0.99), millis(acknowledged, leadIn, 0.5),
            reached, underReplicated());
    }

    private void produce(Schedule schedule, long[] latencies) {
        byte[] value = new byte[VALUE_BYTES];
        new Random(1).nextBytes(value);
        IntStream.range(0, schedule.count()).forEach(index -> {
            long due = schedule.due(index);
            while (due - System.nanoTime() > 0) {
                LockSupport.parkNanos(due - System.nanoTime());
            }
            byte[] key = ByteBuffer.allocate(Integer.BYTES).putInt(index).array();
            producers.get(index % PRODUCERS).send(new ProducerRecord<>(topic, key, value), (metadata, error) -> {
                if (error != null) {
                    fail(error);
                }
                latencies[index] = System.nanoTime() - due;
            });
        });
        producers.forEach(KafkaProducer::flush);
    }

    private long[] consume(Schedule schedule) throws TimeoutException {
        long[] latencies = new long[schedule.count()];
        for (int missing = schedule.count(); missing > 0; ) {
            checkTimeout(schedule.due(schedule.count()), "the last records");
            var records = consumer.poll(Duration.ofSeconds(1));
            long now = System.nanoTime();
            for (var record : records) {
                int index = ByteBuffer.wrap(record.key()).getInt();
                if (latencies[index] != 0) {
                    throw new IllegalStateException("record " + index + " arrived twice");
                }
                latencies[index] = now - schedule.due(index);
                missing--;
            }
        }
        return latencies;
    }

    private long underReplicated() throws Exception {
        var partitions = admin.describeTopics(List.of(topic)).allTopicNames().get().get(topic).partitions();
        return partitions.stream().filter(partition -> partition.isr().size() < REPLICAS).count();
    }

    static void checkTimeout(long since, String what) throws TimeoutException {
        if (System.nanoTime() - since > TIMEOUT_NANOS) {
            throw new TimeoutException("timed out waiting for " + what);
        }
    }

    static double millis(long[] nanos, int skipped, double quantile) {
        long[] sorted = Arrays.stream(nanos).skip(skipped).sorted().toArray();
        return sorted[(int) Math.ceil(quantile * sorted.length) - 1] / 1e6;
    }
}
