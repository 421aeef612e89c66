import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.nio.ByteBuffer;
import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.Map;
import java.util.UUID;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.AtomicLong;
import java.util.function.Function;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.AlterConfigOp;
import org.apache.kafka.clients.admin.ConfigEntry;
import org.apache.kafka.clients.consumer.ConsumerRecords;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.KafkaShareConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.serialization.ByteArraySerializer;

/**
 * The client of `ringfence-bench compare --share-groups`. For each line `COMMAND ADDRESS TOPIC BROKERS SECONDS` on its
 * standard input it prints `result NUMBER`. One JVM serves all runs, so it is equally warm for every system.
 */
record QueueLoad(String address, String topic, double seconds) {
    private static final int RECORD_BYTES = 100;
    private static final int BACKLOG = 15_000_000;
    private static final int CONSUMERS = 16;
    private static final int LIGHT_PAUSE_MS = 5;
    private static final int TIMEOUT_SECONDS = 60;
    private static final Duration POLL = Duration.ofMillis(100);
    private static final ExecutorService THREADS = Executors.newCachedThreadPool();

    /** Confirmed records, and the seconds that they took. */
    private record Drained(long records, double seconds) {}

    public static void main(String[] arguments) {
        try (var input = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8))) {
            for (String line = input.readLine(); line != null; line = input.readLine()) {
                String[] words = line.split(" ");
                System.out.println("result " + new QueueLoad(words[1], words[2], Double.parseDouble(words[4])).run(words[0]));
            }
        } catch (Throwable error) {
            error.printStackTrace();
            System.exit(1);
        }
        System.exit(0);
    }

    private double run(String command) throws Exception {
        return switch (command) {
            case "fill" -> fill();
            case "rate" -> rate();
            case "latency" -> ordinaryLatency();
            case "share-latency" -> shareLatency();
            default -> throw new IllegalArgumentException("unknown command " + command);
        };
    }

    private double fill() throws Exception {
        try (var producer = producer(5)) {
            var record = new ProducerRecord<byte[], byte[]>(topic, 0, null, new byte[RECORD_BYTES]);
            for (int count = 1; count < BACKLOG; count++) {
                producer.send(record);
            }
            return producer.send(record).get().offset();
        }
    }

    /** Confirmed acknowledgements per second. A new group takes over whenever one nears the end of the backlog. */
    private double rate() throws Exception {
        var total = new Drained(0, 0);
        while (total.seconds < seconds) {
            Drained more = drain(newGroup("earliest"), seconds - total.seconds);
            total = new Drained(total.records + more.records, total.seconds + more.seconds);
        }
        return total.records / total.seconds;
    }

    private Drained drain(String group, double limit) throws Exception {
        var confirmed = new AtomicLong();
        var joined = new CountDownLatch(CONSUMERS);
        var isOver = new AtomicBoolean();
        List<Future<?>> consumers = new ArrayList<>();
        while (consumers.size() < CONSUMERS) {
            consumers.add(THREADS.submit(() -> consume(group, confirmed, joined, isOver)));
        }
        if (!joined.await(TIMEOUT_SECONDS, TimeUnit.SECONDS)) {
            throw new IllegalStateException("not every consumer got a record");
        }
        long before = confirmed.get();
        long start = System.nanoTime();
        do {
            Thread.sleep(20);
        } while (secondsSince(start) < limit && confirmed.get() < BACKLOG * 0.98);
        var drained = new Drained(confirmed.get() - before, secondsSince(start));
        isOver.set(true);
        for (var consumer : consumers) {
            consumer.get();
        }
        return drained;
    }

    private Void consume(String group, AtomicLong confirmed, CountDownLatch joined, AtomicBoolean isOver) throws Exception {
        try (var consumer = shareConsumer(group)) {
            consumer.setAcknowledgementCommitCallback(
                (offsets, error) -> offsets.values().forEach(each -> confirmed.addAndGet(error == null ? each.size() : 0)));
            while (consumer.poll(POLL).isEmpty()) {
                Thread.yield();
            }
            // The first to join must leave the backlog to the measurement.
            consumer.commitSync();
            joined.countDown();
            while (!isOver.get()) {
                joined.await(POLL.toMillis(), TimeUnit.MILLISECONDS);
                consumer.poll(POLL);
            }
            return null;
        }
    }

    private double shareLatency() throws Exception {
        try (var consumer = shareConsumer(newGroup("latest"))) {
            return latency(consumer::poll);
        }
    }

    private double ordinaryLatency() throws Exception {
        Map<String, Object> settings = Map.of("bootstrap.servers", address);
        try (var consumer = new KafkaConsumer<>(settings, new ByteArrayDeserializer(), new ByteArrayDeserializer())) {
            consumer.assign(List.of(new TopicPartition(topic, 0)));
            return latency(consumer::poll);
        }
    }

    /** The median time in milliseconds from a send until `poll` returns the record. */
    private double latency(Function<Duration, ConsumerRecords<byte[], byte[]>> poll) throws Exception {
        var isOver = new AtomicBoolean();
        Future<?> sending = THREADS.submit(() -> sendUntil(isOver));
        List<Double> times = new ArrayList<>();
        long start = System.nanoTime();
        while (secondsSince(start) < (times.isEmpty() ? TIMEOUT_SECONDS : seconds)) {
            for (var received : poll.apply(POLL)) {
                start = times.isEmpty() ? System.nanoTime() : start;
                times.add(secondsSince(ByteBuffer.wrap(received.value()).getLong()) * 1e3);
            }
        }
        isOver.set(true);
        sending.get();
        Collections.sort(times);
        return times.get(times.size() / 2);
    }

    private Void sendUntil(AtomicBoolean isOver) throws Exception {
        try (var producer = producer(0)) {
            while (!isOver.get()) {
                producer.send(new ProducerRecord<>(topic, ByteBuffer.allocate(RECORD_BYTES).putLong(System.nanoTime()).array()));
                Thread.sleep(LIGHT_PAUSE_MS);
            }
            return null;
        }
    }

    private String newGroup(String reset) throws Exception {
        String group = UUID.randomUUID().toString();
        var change = new AlterConfigOp(new ConfigEntry("share.auto.offset.reset", reset), AlterConfigOp.OpType.SET);
        try (var admin = Admin.create(Map.of("bootstrap.servers", address))) {
            admin.incrementalAlterConfigs(Map.of(new ConfigResource(ConfigResource.Type.GROUP, group), List.of(change))).all().get();
        }
        return group;
    }

    private KafkaProducer<byte[], byte[]> producer(int lingerMs) {
        Map<String, Object> settings = Map.of("bootstrap.servers", address, "linger.ms", lingerMs);
        return new KafkaProducer<>(settings, new ByteArraySerializer(), new ByteArraySerializer());
    }

    private KafkaShareConsumer<byte[], byte[]> shareConsumer(String group) {
        Map<String, Object> settings = Map.of("bootstrap.servers", address, "group.id", group);
        var consumer = new KafkaShareConsumer<>(settings, new ByteArrayDeserializer(), new ByteArrayDeserializer());
        consumer.subscribe(List.of(topic));
        return consumer;
    }

    private static double secondsSince(long start) {
        return (System.nanoTime() - start) / 1e9;
    }
}
