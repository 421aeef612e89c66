import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.Set;
import org.apache.kafka.clients.consumer.Consumer;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.ConsumerRecords;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.Producer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

/** The copier of the Java client; see copier.sh. */
final class Copier {
    private static final TopicPartition SOURCE = new TopicPartition("numbers", 0);
    private static final int PARTITIONS = 3;
    private static final int OPEN_MS = 50;

    private final String name;
    private final Producer<String, String> producer;
    private final Consumer<String, String> consumer;

    private Copier(String name, String bootstrap) {
        this.name = name;
        producer = new KafkaProducer<>(Map.of("bootstrap.servers", bootstrap, "transactional.id", name),
                new StringSerializer(), new StringSerializer());
        consumer = new KafkaConsumer<>(Map.of("bootstrap.servers", bootstrap, "group.id", name, "auto.offset.reset", "earliest",
                "enable.auto.commit", false, "isolation.level", "read_committed", "max.poll.records", 5,
                "max.partition.fetch.bytes", 1000), new StringDeserializer(), new StringDeserializer());
    }

    public static void main(String[] arguments) throws InterruptedException {
        new Copier(arguments[0], arguments[1]).run(Path.of(arguments[2]));
    }

    private void run(Path until) throws InterruptedException {
        producer.initTransactions();
        consumer.subscribe(List.of(SOURCE.topic()));
        for (int round = 1;; round++) {
            int last = copy();
            if (round % 3 == 0) {
                producer.abortTransaction();
                consumer.seek(SOURCE, consumer.committed(Set.of(SOURCE)).get(SOURCE));
                continue;
            }
            producer.commitTransaction();
            System.out.println(last);
            if (Files.exists(until)) {
                return;
            }
        }
    }

    /** Leaves a transaction open, and returns the last number that it consumed. */
    private int copy() throws InterruptedException {
        ConsumerRecords<String, String> records;
        do {
            records = consumer.poll(Duration.ofSeconds(1));
        } while (records.isEmpty());
        producer.beginTransaction();
        int number = 0;
        for (ConsumerRecord<String, String> record : records) {
            number = Integer.parseInt(record.value());
            producer.send(new ProducerRecord<>(name, number % PARTITIONS, null, String.valueOf(2 * number)));
        }
        producer.sendOffsetsToTransaction(records.nextOffsets(), consumer.groupMetadata());
        producer.flush();
        Thread.sleep(OPEN_MS);
        return number;
    }
}
