import java.time.Duration;
import java.util.Arrays;
import java.util.HashMap;
import java.util.Map;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.StringDeserializer;

/** The Java client of cleaned/read.sh. */
record CleanedLog(String bootstrap, String topic, int partitions, long last) {
    public static void main(String[] args) {
        CleanedLog log = new CleanedLog(args[0], args[1], Integer.parseInt(args[2]), Long.parseLong(args[3]));
        Arrays.stream(args).skip(4).forEach(log::read);
    }

    private void read(String name) {
        String[] parts = name.split(":@?");
        Map<String, Object> settings = Map.of("bootstrap.servers", bootstrap, "max.partition.fetch.bytes", parts[0],
                "fetch.max.wait.ms", 10, "auto.offset.reset", "none");
        Map<TopicPartition, Long> starts = new HashMap<>();
        for (int partition = 0; partition < partitions; partition++) {
            starts.put(new TopicPartition(topic, partition), Long.parseLong(parts[1]));
        }
        try (var consumer = new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer())) {
            consumer.assign(starts.keySet());
            if (name.contains("@")) {
                consumer.offsetsForTimes(starts).forEach((at, found) -> starts.put(at, found.offset()));
            }
            starts.forEach(consumer::seek);
            for (int unread = partitions; unread > 0;) {
                for (ConsumerRecord<String, String> record : consumer.poll(Duration.ofSeconds(1))) {
                    String value = record.value() == null ? "NULL" : record.value();
                    System.out.printf("%s %d %d %s %s%n", name, record.partition(), record.offset(), record.key(), value);
                    unread -= record.offset() == last ? 1 : 0;
                }
            }
        }
    }
}
