import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.Producer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.errors.ProducerFencedException;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;
import org.apache.kafka.tools.TransactionsCommand;

/** TransactionTools BOOTSTRAP: kafka-transactions inspects and ends two open transactions in the empty topic `tools`. */
final class TransactionTools {
    private static final TopicPartition PARTITION = new TopicPartition("tools", 0);

    private final Report report = new Report();
    private final String bootstrap;
    private final Tools tools;
    private String producerId;

    private TransactionTools(String bootstrap) {
        this.bootstrap = bootstrap;
        tools = new Tools(report, bootstrap, "");
    }

    public static void main(String[] arguments) throws Exception {
        new TransactionTools(arguments[0]).run();
    }

    private void run() throws Exception {
        // Each open transaction hides the committed record after it.
        open("aborted");
        open("first").commitTransaction();
        Producer<String, String> terminated = open("terminated");
        open("second").commitTransaction();
        report.check("kafka-transactions-list", () -> producerId = prints("list", "^aborted [123] (\\d+) Ongoing$").group(1));
        report.check("kafka-transactions-describe", () -> prints("describe --transactional-id aborted",
                "^[123] aborted " + producerId + " 0 Ongoing 600000 \\d+ \\d+ tools-0$"));
        report.check("kafka-transactions-describe-producers", () -> prints("describe-producers --topic tools --partition 0",
                "^" + producerId + " 0 -1 0 \\d+ 0$"));
        // Both are old enough, but their coordinators know them.
        report.check("kafka-transactions-find-hanging", () ->
                prints("find-hanging --topic tools --max-transaction-timeout 0", "\\ATopic Partition ProducerId .*\\Z"));
        report.check("kafka-transactions-abort", this::abort);
        report.check("kafka-transactions-force-terminate", this::terminate);
        report.refused("commit-after-termination", ProducerFencedException.class, () -> {
            terminated.commitTransaction();
            return "a commit";
        });
    }

    private void abort() throws Exception {
        Report.equal(committed(), List.of(), "the committed records");
        tool("abort --topic tools --partition 0 --start-offset 0");
        Report.eventually(this::committed, List.of("first"), "the committed records");
    }

    private void terminate() throws Exception {
        tool("forceTerminateTransaction --transactionalId terminated");
        Report.eventually(this::committed, List.of("first", "second"), "the committed records");
    }

    /** Begins a transaction whose one record is its id. */
    private Producer<String, String> open(String id) throws Exception {
        Producer<String, String> producer = new KafkaProducer<>(
                Map.of("bootstrap.servers", bootstrap, "transactional.id", id, "transaction.timeout.ms", 600_000),
                new StringSerializer(), new StringSerializer());
        producer.initTransactions();
        producer.beginTransaction();
        producer.send(new ProducerRecord<>(PARTITION.topic(), PARTITION.partition(), null, id)).get();
        return producer;
    }

    private List<String> committed() {
        Map<String, Object> settings = Map.of("bootstrap.servers", bootstrap, "isolation.level", "read_committed", "fetch.max.wait.ms", 50);
        try (var consumer = new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer())) {
            consumer.assign(List.of(PARTITION));
            consumer.seek(PARTITION, 0);
            long stable = consumer.endOffsets(List.of(PARTITION)).get(PARTITION);
            List<String> values = new ArrayList<>();
            while (consumer.position(PARTITION) < stable) {
                consumer.poll(Duration.ofMillis(100)).forEach(record -> values.add(record.value()));
            }
            return values;
        }
    }

    /** The tool's output, with one space between columns. */
    private String tool(String command) throws Exception {
        return tools.ask(TransactionsCommand::main, "", command.split(" ")).replaceAll("\\h+", " ").replace(" \n", "\n");
    }

    private Matcher prints(String command, String pattern) throws Exception {
        String output = tool(command);
        Matcher matcher = Pattern.compile(pattern, Pattern.MULTILINE).matcher(output);
        if (!matcher.find()) {
            throw new Report.Mismatch("'" + pattern + "' should be in: " + output);
        }
        return matcher;
    }
}
