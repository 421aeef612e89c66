import java.nio.ByteBuffer;
import java.time.Duration;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.atomic.AtomicLong;
import org.apache.kafka.clients.consumer.CommitFailedException;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.common.errors.RebalanceInProgressException;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;

/**
 * The consumers of `RestartLoad`. One times the records and the other its synchronous commits, each in its own thread
 * and group, so that a commit's wait is no pause. They stay members between the periods.
 */
final class RestartConsumers {
    private static final Duration COMMIT_INTERVAL = Duration.ofMillis(100);
    private static final int WAIT_MILLIS = 10;

    private final String addresses;
    private final String topic;
    /** When each record that has not arrived was due. Its value begins with that time. */
    private final Set<Long> unread = ConcurrentHashMap.newKeySet();
    private final AtomicLong longestPause = new AtomicLong();
    private final AtomicLong longestCommit = new AtomicLong();
    private final AtomicInteger commits = new AtomicInteger();
    /** Held during a commit, so that the last one counts for its period. */
    private final Object commitLock = new Object();
    private boolean committing;

    RestartConsumers(String addresses, String topic) {
        this.addresses = addresses;
        this.topic = topic;
    }

    List<String> groups() {
        return List.of(topic + "-reader", topic + "-committer");
    }

    /** Returns once both have their partitions. */
    void start() throws Exception {
        var reader = join(groups().get(0), true);
        startDaemon(() -> read(reader));
        var committer = join(groups().get(1), false);
        startDaemon(() -> commitSteadily(committer));
    }

    void begin() {
        synchronized (commitLock) {
            longestPause.set(0);
            longestCommit.set(0);
            commits.set(0);
            committing = true;
        }
    }

    /** The value of a record that must arrive before the period can end. */
    byte[] expect(long due) {
        unread.add(due);
        return ByteBuffer.allocate(LatencyLoad.VALUE_BYTES).putLong(due).array();
    }

    /** Follows the last acknowledgement, and returns members of a JSON object. */
    String end() throws Exception {
        long start = System.nanoTime();
        while (!unread.isEmpty() || commits.get() == 0) {
            LatencyLoad.checkTimeout(start, unread.isEmpty() ? "a commit" : unread.size() + " acknowledged records");
            Thread.sleep(WAIT_MILLIS);
        }
        synchronized (commitLock) {
            committing = false;
        }
        return String.format(
            Locale.ROOT, "\"commits\": %d, \"longest_commit_ms\": %.3f, \"longest_pause_ms\": %.3f",
            commits.get(), longestCommit.get() / 1e6, longestPause.get() / 1e6);
    }

    private KafkaConsumer<byte[], byte[]> join(String group, boolean autoCommit) throws Exception {
        Map<String, Object> settings = Map.of(
            "bootstrap.servers", addresses, "group.id", group,
            "enable.auto.commit", autoCommit, "auto.offset.reset", "earliest");
        var consumer = new KafkaConsumer<>(settings, new ByteArrayDeserializer(), new ByteArrayDeserializer());
        consumer.subscribe(List.of(topic));
        long start = System.nanoTime();
        while (consumer.assignment().isEmpty()) {
            LatencyLoad.checkTimeout(start, "the partitions of " + group);
            consumer.poll(COMMIT_INTERVAL);
        }
        consumer.assignment().forEach(consumer::position);
        return consumer;
    }

    private static void startDaemon(Runnable task) {
        var thread = new Thread(task);
        thread.setDaemon(true);
        thread.start();
    }

    private void read(KafkaConsumer<byte[], byte[]> consumer) {
        while (true) {
            var records = consumer.poll(Duration.ofSeconds(1));
            long now = System.nanoTime();
            for (var record : records) {
                long due = ByteBuffer.wrap(record.value()).getLong();
                // A rebalance can repeat records. The removal comes last, because `end` waits for it.
                if (unread.contains(due)) {
                    longestPause.accumulateAndGet(now - due, Math::max);
                    unread.remove(due);
                }
            }
        }
    }

    private void commitSteadily(KafkaConsumer<byte[], byte[]> consumer) {
        while (true) {
            long due = System.nanoTime() + COMMIT_INTERVAL.toNanos();
            for (long left = COMMIT_INTERVAL.toNanos(); left > 0; left = due - System.nanoTime()) {
                // Rounded up, as the client would spin through the last millisecond.
                consumer.poll(Duration.ofNanos(left).plusMillis(1));
            }
            synchronized (commitLock) {
                if (committing) {
                    long start = System.nanoTime();
                    while (!tryCommit(consumer)) {
                        consumer.poll(Duration.ofMillis(WAIT_MILLIS));
                        if (System.nanoTime() - start > LatencyLoad.TIMEOUT_NANOS) {
                            throw new IllegalStateException("timed out waiting for a rebalance");
                        }
                    }
                    longestCommit.accumulateAndGet(System.nanoTime() - start, Math::max);
                    commits.incrementAndGet();
                }
            }
        }
    }

    /** False during a rebalance, whose time thus counts for the commit. */
    private static boolean tryCommit(KafkaConsumer<byte[], byte[]> consumer) {
        if (consumer.assignment().isEmpty()) {
            return false;
        }
        try {
            // Without positions, `commitSync` would send nothing.
            consumer.assignment().forEach(consumer::position);
            consumer.commitSync();
            return true;
        } catch (CommitFailedException | RebalanceInProgressException error) {
            return false;
        }
    }
}
