import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.nio.ByteBuffer;
import java.nio.charset.StandardCharsets;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.Queue;
import java.util.concurrent.ConcurrentLinkedQueue;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.locks.LockSupport;
import java.util.function.Predicate;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.ElectionType;
import org.apache.kafka.common.TopicPartitionInfo;
import org.apache.kafka.common.errors.RetriableException;
import org.apache.kafka.common.serialization.ByteArraySerializer;

/**
 * The clients of `scripts/compare --rolling-restart`, with the arguments `ADDRESSES TOPIC RATE [KEY=VALUE]...`. It takes
 * the commands `prepare COMMITS` (once, first), `begin`, `recover` and `end` on the standard input, and answers each
 * with a line of JSON.
 */
final class RestartLoad {
    private static final int POLL_MILLIS = 250;

    private final String addresses;
    private final String topic;
    private final int rate;
    private final Admin admin;
    private final KafkaProducer<byte[], byte[]> producer;
    private final RestartConsumers consumers;
    private final Queue<Long> latencies = new ConcurrentLinkedQueue<>();
    private volatile boolean sending;
    private Thread sender;

    public static void main(String[] arguments) throws Exception {
        Thread.setDefaultUncaughtExceptionHandler((thread, error) -> LatencyLoad.fail(error));
        var settings = List.of(arguments).subList(3, arguments.length);
        var load = new RestartLoad(arguments[0], arguments[1], Integer.parseInt(arguments[2]), settings);
        var input = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
        for (String line = input.readLine(); line != null; line = input.readLine()) {
            String[] words = line.split(" ");
            System.out.println(switch (words[0]) {
                case "prepare" -> load.prepare(Integer.parseInt(words[1]));
                case "begin" -> load.begin();
                case "recover" -> load.recover();
                case "end" -> load.end();
                default -> throw new IllegalArgumentException("unknown command: " + line);
            });
        }
    }

    private RestartLoad(String addresses, String topic, int rate, List<String> settings) throws Exception {
        this.addresses = addresses;
        this.topic = topic;
        this.rate = rate;
        admin = Admin.create(Map.of("bootstrap.servers", addresses));
        LatencyLoad.createTopic(admin, topic, settings);
        Map<String, Object> writing = Map.of("bootstrap.servers", addresses, "acks", "all", "linger.ms", 0);
        producer = new KafkaProducer<>(writing, new ByteArraySerializer(), new ByteArraySerializer());
        consumers = new RestartConsumers(addresses, topic);
    }

    /** Gives the cluster its history, and starts the consumers. */
    private String prepare(int commits) throws Exception {
        long start = System.nanoTime();
        History.write(admin, addresses, consumers.groups(), commits);
        double seconds = (System.nanoTime() - start) / 1e9;
        consumers.start();
        return String.format(Locale.ROOT, "{\"history_seconds\": %.1f}", seconds);
    }

    private String begin() {
        latencies.clear();
        consumers.begin();
        sending = true;
        sender = new Thread(this::produce);
        sender.start();
        return "{}";
    }

    /** Latency counts from when a record was due. */
    private void produce() {
        long start = System.nanoTime();
        for (int index = 0; sending; index++) {
            long due = start + index * 1_000_000_000L / rate;
            while (due - System.nanoTime() > 0) {
                LockSupport.parkNanos(due - System.nanoTime());
            }
            byte[] key = ByteBuffer.allocate(Integer.BYTES).putInt(index).array();
            producer.send(new ProducerRecord<>(topic, key, consumers.expect(due)), (metadata, error) -> {
                if (error != null) {
                    LatencyLoad.fail(error);
                }
                latencies.add(System.nanoTime() - due);
            });
        }
    }

    /** Waits until all replicas are in sync, and gives each partition back to its preferred leader. */
    private String recover() throws Exception {
        long start = System.nanoTime();
        while (!allPartitions(partition -> partition.isr().size() == LatencyLoad.REPLICAS)) {
            LatencyLoad.checkTimeout(start, "all replicas to be in sync");
            Thread.sleep(POLL_MILLIS);
        }
        while (!allPartitions(RestartLoad::hasPreferredLeader)) {
            LatencyLoad.checkTimeout(start, "the preferred leaders");
            admin.electLeaders(ElectionType.PREFERRED, null).partitions().get();
            Thread.sleep(POLL_MILLIS);
        }
        return "{}";
    }

    private static boolean hasPreferredLeader(TopicPartitionInfo partition) {
        return partition.leader() != null && partition.leader().id() == partition.replicas().get(0).id();
    }

    private boolean allPartitions(Predicate<TopicPartitionInfo> condition) throws Exception {
        try {
            var topics = admin.describeTopics(List.of(topic, History.TOPIC, "__consumer_offsets")).allTopicNames().get();
            return topics.values().stream().flatMap(it -> it.partitions().stream()).allMatch(condition);
        } catch (ExecutionException error) {
            if (error.getCause() instanceof RetriableException) {
                return false;
            }
            throw error;
        }
    }

    private String end() throws Exception {
        sending = false;
        sender.join();
        producer.flush();
        long[] nanos = latencies.stream().mapToLong(Long::longValue).toArray();
        return String.format(
            Locale.ROOT,
            "{\"records\": %d, \"p50_ms\": %.3f, \"p99_ms\": %.3f, \"longest_ms\": %.3f, %s}",
            nanos.length, LatencyLoad.millis(nanos, 0, 0.5), LatencyLoad.millis(nanos, 0, 0.99),
            LatencyLoad.millis(nanos, 0, 1), consumers.end());
    }
}
