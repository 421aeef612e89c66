package example;

import static java.util.Collections.nCopies;
import static org.junit.jupiter.api.Assertions.assertEquals;

import java.time.Duration;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ExecutionException;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.extension.RegisterExtension;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;

/** Runs an order service through faults, most of them twice: with a bug, and with its fix. */
@Timeout(90)
class OrdersTest {
    private static final String TOPIC = "orders";
    private static final String END_MARKER = "end";

    @RegisterExtension
    final Ringfence cluster = new Ringfence();

    @ParameterizedTest(name = "{2}")
    @CsvSource({"false, 2, bug: the retry is a duplicate", "true, 1, fix: idempotence"})
    void lostResponse(boolean idempotence, int copies, String outcome) throws Exception {
        cluster.start("--topic", TOPIC);
        cluster.inject("lose-response", Map.of("topic", TOPIC));

        publish("order-1", Map.of("enable.idempotence", idempotence));

        assertEquals(1, cluster.fired("lose-response"));
        assertEquals(nCopies(copies, "order-1"), storedOrders(), outcome);
    }

    @ParameterizedTest(name = "{2}")
    @CsvSource({"1, 0, bug: acks=1 loses the order", "all, 1, fix: acks=all"})
    void leaderCrash(String acks, int copies, String outcome) throws Exception {
        cluster.start("--brokers", "3", "--topic", TOPIC);
        cluster.inject("kill-leader", Map.of("topic", TOPIC, "when", "next-record"));

        publish("order-1", Map.of("acks", acks));

        cluster.await("kill-leader", 1);
        assertEquals(1, cluster.fired("kill-leader"));
        assertEquals(nCopies(copies, "order-1"), storedOrders(), outcome);
    }

    @ParameterizedTest(name = "{2}")
    @CsvSource({"false, 2, bug: commitAsync does not retry", "true, 1, fix: commitSync before closing"})
    void failedOffsetCommit(boolean commitOnShutdown, int invoices, String outcome) throws Exception {
        cluster.start("--topic", TOPIC);
        publish("order-1", Map.of());
        cluster.inject("fail-requests", Map.of("api", "OffsetCommit", "error", "COORDINATOR_LOAD_IN_PROGRESS"));

        var billed = new ArrayList<String>();
        try (var consumer = newConsumer("billing")) {
            pollUntil(consumer, "order-1", billed);
            consumer.commitAsync();
            if (commitOnShutdown) {
                consumer.commitSync();
            }
        }
        assertEquals(1, cluster.fired("fail-requests"));
        cluster.clear();
        billed.addAll(remainingOrders("billing"));

        assertEquals(nCopies(invoices, "order-1"), billed, outcome);
    }

    @Test
    void theThirdRequestFails() throws Exception {
        assertEquals(List.of(3), refusedOrders(Map.of("after", 2)));
    }

    @Test
    void theSameRandomRequestsFailInEachRun() throws Exception {
        assertEquals(List.of(1, 7), refusedOrders(Map.of("probability", 0.3, "seed", 7)));
    }

    /** Which of ten orders fail-requests refuses with these options. */
    private List<Integer> refusedOrders(Map<String, ?> choice) throws Exception {
        cluster.start("--topic", TOPIC);
        var options = new HashMap<String, Object>(choice);
        // Clients do not retry this error, so each order is one request.
        options.put("error", "INVALID_RECORD");
        cluster.inject("fail-requests", options);

        var refused = new ArrayList<Integer>();
        for (int number = 1; number <= 10; number++) {
            try {
                publish("order-" + number, Map.of("enable.idempotence", false));
            } catch (ExecutionException refusal) {
                refused.add(number);
            }
        }
        assertEquals(refused.size(), cluster.fired("fail-requests"));
        return refused;
    }

    /** Returns once the broker has acknowledged the order. */
    private void publish(String order, Map<String, ?> overrides) throws Exception {
        var settings = new HashMap<String, Object>(overrides);
        settings.put("bootstrap.servers", cluster.bootstrapServers());
        try (var producer = new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer())) {
            producer.send(new ProducerRecord<>(TOPIC, order)).get();
        }
    }

    private List<String> storedOrders() throws Exception {
        return remainingOrders("audit");
    }

    /** Reads up to a new marker, which proves that a missing order is not just late. */
    private List<String> remainingOrders(String group) throws Exception {
        publish(END_MARKER, Map.of());
        var orders = new ArrayList<String>();
        try (var consumer = newConsumer(group)) {
            pollUntil(consumer, END_MARKER, orders);
        }
        return orders.subList(0, orders.indexOf(END_MARKER));
    }

    private KafkaConsumer<String, String> newConsumer(String group) {
        Map<String, Object> settings = Map.of(
                "bootstrap.servers", cluster.bootstrapServers(),
                "group.id", group,
                "auto.offset.reset", "earliest",
                "enable.auto.commit", false);
        var consumer = new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer());
        consumer.subscribe(List.of(TOPIC));
        return consumer;
    }

    private static void pollUntil(KafkaConsumer<String, String> consumer, String last, List<String> orders) {
        while (!orders.contains(last)) {
            consumer.poll(Duration.ofSeconds(1)).forEach(record -> orders.add(record.value()));
        }
    }
}
