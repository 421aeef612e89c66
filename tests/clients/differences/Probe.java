import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.time.Duration;
import java.util.ArrayDeque;
import java.util.Arrays;
import java.util.Deque;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.ExecutionException;
import java.util.stream.Collectors;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.NewPartitionReassignment;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.admin.RecordsToDelete;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.KafkaException;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.serialization.ByteArraySerializer;

/** The probe of Java's client; see probes.py. */
public final class Probe {
    private final Map<String, Object> common;
    private final Admin admin;
    private final Deque<KafkaProducer<byte[], byte[]>> producers = new ArrayDeque<>();
    private KafkaConsumer<byte[], byte[]> consumer;

    private Probe(String bootstrap) {
        common = Map.of("bootstrap.servers", bootstrap);
        admin = Admin.create(common);
    }

    private void newProducer(String[] words) {
        Map<String, Object> settings = new HashMap<>(common);
        if (words.length > 1) {
            settings.putAll(Map.of("transactional.id", words[1], "transaction.timeout.ms", words[2]));
        }
        producers.push(new KafkaProducer<>(settings, new ByteArraySerializer(), new ByteArraySerializer()));
        if (words.length > 1) {
            producers.peek().initTransactions();
        }
    }

    private void newConsumer(String[] words) {
        Map<String, Object> settings = new HashMap<>(common);
        settings.putAll(Map.of("group.id", words[2], "client.rack", words.length > 3 ? words[3] : "", "auto.offset.reset", "earliest",
                "isolation.level", "read_committed", "max.partition.fetch.bytes", 1000, "max.poll.records", 1));
        consumer = new KafkaConsumer<>(settings, new ByteArrayDeserializer(), new ByteArrayDeserializer());
        consumer.subscribe(List.of(words[1]));
    }

    private void read() {
        while (consumer.poll(Duration.ofMillis(50)).isEmpty()) {
            Thread.yield();
        }
    }

    private void create(String[] words) throws ExecutionException, InterruptedException {
        Map<String, String> settings = Arrays.stream(words, 3, words.length)
                .map(setting -> setting.split("="))
                .collect(Collectors.toMap(pair -> pair[0], pair -> pair[1]));
        NewTopic topic = new NewTopic(words[1], Optional.of(Integer.valueOf(words[2])), Optional.empty());
        admin.createTopics(List.of(topic.configs(settings))).all().get();
    }

    private void run(String[] words) throws ExecutionException, InterruptedException {
        switch (words[0]) {
            case "producer" -> newProducer(words);
            case "previous" -> producers.pop();
            case "send" -> producers.peek().send(new ProducerRecord<>(words[1], 0, null, new byte[Integer.parseInt(words[2])])).get();
            case "begin" -> producers.peek().beginTransaction();
            case "commit" -> producers.peek().commitTransaction();
            case "abort" -> producers.peek().abortTransaction();
            case "consumer" -> newConsumer(words);
            case "read" -> read();
            case "checkpoint" -> consumer.commitSync();
            case "create" -> create(words);
            case "delete" -> admin.deleteTopics(List.of(words[1])).all().get();
            case "delete-records" ->
                admin.deleteRecords(Map.of(new TopicPartition(words[1], 0), RecordsToDelete.beforeOffset(-1))).all().get();
            case "reassign" -> admin.alterPartitionReassignments(Map.of(new TopicPartition(words[1], 0),
                    Optional.of(new NewPartitionReassignment(List.of(Integer.valueOf(words[2])))))).all().get();
            default -> throw new IllegalArgumentException(words[0]);
        }
    }

    public static void main(String[] arguments) throws Exception {
        Probe probe = new Probe(arguments[0]);
        BufferedReader input = new BufferedReader(new InputStreamReader(System.in));
        for (String line; (line = input.readLine()) != null; ) {
            try {
                probe.run(line.split(" "));
                System.out.println("ok");
            } catch (KafkaException | ExecutionException error) {
                System.out.println("error " + error.toString().replace('\n', ' '));
            }
        }
    }
}
