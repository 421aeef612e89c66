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
import java.util.concurrent.Callable;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.stream.IntStream;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.serialization.ByteArraySerializer;

/**
 * The client of `ringfence-bench compare --transactions`. For each line `COMMAND ADDRESS TOPIC PARTITIONS SECONDS` on its
 * standard input it prints `result NUMBER`. One JVM serves all runs, so it is equally warm for every system.
 */
record TransactionLoad(String address, String topic, int partitions, double seconds) {
    private static final int RECORD_BYTES = 100;
    /** One producer alone sends too few requests for a broker's JIT compiler. */
    private static final int WARM_UP_PRODUCERS = 16;
    private static final Duration TIMEOUT = Duration.ofSeconds(60);
    private static final ExecutorService THREADS = Executors.newCachedThreadPool();

    public static void main(String[] arguments) {
        try (var input = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8))) {
            for (String line = input.readLine(); line != null; line = input.readLine()) {
                String[] words = line.split(" ");
                var load = new TransactionLoad(words[1], words[2], Integer.parseInt(words[3]), Double.parseDouble(words[4]));
                System.out.println("result " + load.run(words[0]));
            }
        } catch (Throwable error) {
            error.printStackTrace();
            System.exit(1);
        }
        System.exit(0);
    }

    private double run(String command) throws Exception {
        return switch (command) {
            case "warm-up" -> warmUp();
            case "rate" -> rate();
            case "latency" -> latency();
            default -> throw new IllegalArgumentException("unknown command " + command);
        };
    }

    /** Runs both measurements at once. Returns the transactions per second of the unpaced producers. */
    private double warmUp() throws Exception {
        Future<Double> reading = THREADS.submit(this::latency);
        double total = 0;
        for (var result : THREADS.invokeAll(Collections.<Callable<Double>>nCopies(WARM_UP_PRODUCERS, this::rate))) {
            total += result.get();
        }
        reading.get();
        return total;
    }

    /** Transactions per second. */
    private double rate() {
        try (var producer = producer()) {
            long start = System.nanoTime();
            int count = 0;
            do {
                commitOne(producer, count++);
            } while (secondsSince(start) < seconds);
            return count / secondsSince(start);
        }
    }

    /** The median time in milliseconds from the start of a commit until a consumer has the record. */
    private double latency() throws Exception {
        try (var producer = producer(); var consumer = consumer()) {
            List<Double> times = new ArrayList<>();
            long start = System.nanoTime();
            do {
                long tag = System.nanoTime();
                Future<Long> arrival = THREADS.submit(() -> awaitRecord(consumer, tag));
                producer.beginTransaction();
                producer.send(tagged(times.size(), tag));
                producer.flush();
                long commit = System.nanoTime();
                producer.commitTransaction();
                if (arrival.get() < commit) {
                    throw new IllegalStateException("a read_committed consumer got a record before its commit");
                }
                times.add((arrival.get() - commit) / 1e6);
            } while (secondsSince(start) < seconds);
            Collections.sort(times);
            return times.get(times.size() / 2);
        }
    }

    /** Returns the time at which the record with this tag arrived. */
    private static long awaitRecord(KafkaConsumer<byte[], byte[]> consumer, long tag) {
        long start = System.nanoTime();
        while (secondsSince(start) < TIMEOUT.toSeconds()) {
            for (var received : consumer.poll(TIMEOUT)) {
                if (ByteBuffer.wrap(received.value()).getLong() == tag) {
                    return System.nanoTime();
                }
            }
        }
        throw new IllegalStateException("a record did not arrive within " + TIMEOUT.toSeconds() + " s");
    }

    /** A producer that is connected to its coordinator and to every leader. */
    private KafkaProducer<byte[], byte[]> producer() {
        Map<String, Object> settings = Map.of("bootstrap.servers", address, "transactional.id", UUID.randomUUID().toString());
        var producer = new KafkaProducer<>(settings, new ByteArraySerializer(), new ByteArraySerializer());
        producer.initTransactions();
        IntStream.range(0, partitions).forEach(number -> commitOne(producer, number));
        return producer;
    }

    /** A consumer at the end of every partition. */
    private KafkaConsumer<byte[], byte[]> consumer() {
        Map<String, Object> settings = Map.of("bootstrap.servers", address, "isolation.level", "read_committed");
        var consumer = new KafkaConsumer<>(settings, new ByteArrayDeserializer(), new ByteArrayDeserializer());
        var all = IntStream.range(0, partitions).mapToObj(index -> new TopicPartition(topic, index)).toList();
        consumer.assign(all);
        all.forEach(consumer::position);
        return consumer;
    }

    private void commitOne(KafkaProducer<byte[], byte[]> producer, int number) {
        producer.beginTransaction();
        producer.send(tagged(number, 0));
        // Otherwise a sender thread that is preempted can send EndTxn before the record, which Kafka and Ringfence both refuse.
        producer.flush();
        producer.commitTransaction();
    }

    /** The partitions take turns, so that it does not matter which broker is the coordinator. */
    private ProducerRecord<byte[], byte[]> tagged(int number, long tag) {
        return new ProducerRecord<>(topic, number % partitions, null, ByteBuffer.allocate(RECORD_BYTES).putLong(tag).array());
    }

    private static double secondsSince(long start) {
        return (System.nanoTime() - start) / 1e9;
    }
}
