import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.nio.ByteBuffer;
import java.nio.charset.StandardCharsets;
import java.util.Arrays;
import java.util.Map;
import java.util.Random;
import java.util.concurrent.atomic.AtomicReference;
import org.apache.kafka.clients.producer.Callback;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.ByteArraySerializer;

/**
 * The client of `ringfence-bench compare --production`. For each line `produce ADDRESS TOPIC BROKERS SECONDS` on its
 * standard input it prints `result BYTES`: the acknowledged keys and values, before compression.
 */
final class KeyedLoad {
    private static final int VALUE_BYTES = 1000;
    /** So many that a batch seldom holds a value twice. */
    private static final byte[][] VALUES = values(4096);

    public static void main(String[] arguments) {
        try (var input = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8))) {
            for (String line = input.readLine(); line != null; line = input.readLine()) {
                String[] words = line.split(" ");
                System.out.println("result " + produce(words[1], words[2], Double.parseDouble(words[4])));
            }
        } catch (Throwable error) {
            error.printStackTrace();
            System.exit(1);
        }
    }

    private static long produce(String address, String topic, double seconds) throws Exception {
        Map<String, Object> settings =
            Map.of("bootstrap.servers", address, "acks", "all", "enable.idempotence", true, "compression.type", "lz4");
        var failure = new AtomicReference<Exception>();
        Callback callback = (metadata, error) -> failure.compareAndSet(null, error);
        long count = 0;
        try (var producer = new KafkaProducer<>(settings, new ByteArraySerializer(), new ByteArraySerializer())) {
            long start = System.nanoTime();
            do {
                byte[] key = ByteBuffer.allocate(Long.BYTES).putLong(count).array();
                producer.send(new ProducerRecord<>(topic, key, VALUES[(int) (count++ % VALUES.length)]), callback);
            } while (System.nanoTime() - start < seconds * 1e9 && failure.get() == null);
            producer.flush();
        }
        if (failure.get() != null) {
            throw failure.get();
        }
        return count * (Long.BYTES + VALUE_BYTES);
    }

    /** Half random and half zeros, like those of the bench's own generator. */
    private static byte[][] values(int count) {
        var random = new Random(1);
        var values = new byte[count][VALUE_BYTES];
        for (byte[] value : values) {
            random.nextBytes(value);
            Arrays.fill(value, VALUE_BYTES / 2, VALUE_BYTES, (byte) 0);
        }
        return values;
    }
}
