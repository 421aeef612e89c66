import java.time.Duration;
import java.util.ArrayList;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Set;
import org.apache.kafka.clients.consumer.AcknowledgeType;
import org.apache.kafka.clients.consumer.KafkaShareConsumer;
import org.apache.kafka.common.serialization.StringDeserializer;

/** Java's worker; see worker.sh. */
final class Worker {
    private static final Set<String> RENEWED = new HashSet<>();

    public static void main(String[] arguments) throws InterruptedException {
        Map<String, Object> settings =
            Map.of("bootstrap.servers", arguments[0], "group.id", "share-java", "share.acknowledgement.mode", "explicit");
        try (var consumer = new KafkaShareConsumer<>(settings, new StringDeserializer(), new StringDeserializer())) {
            consumer.subscribe(List.of("jobs"));
            while (true) {
                work(consumer);
            }
        }
    }

    private static void work(KafkaShareConsumer<String, String> consumer) throws InterruptedException {
        List<String> finished = new ArrayList<>();
        for (var record : consumer.poll(Duration.ofSeconds(1))) {
            short count = record.deliveryCount().orElseThrow();
            System.out.println("got " + record.value() + " " + count);
            AcknowledgeType kind = verdict(record.value(), count);
            consumer.acknowledge(record, kind);
            if (kind == AcknowledgeType.ACCEPT || kind == AcknowledgeType.REJECT) {
                finished.add(record.value());
            }
        }
        if (consumer.commitSync().values().stream().allMatch(Optional::isEmpty)) {
            finished.forEach(job -> System.out.println("done " + job));
        }
    }

    private static AcknowledgeType verdict(String job, short count) throws InterruptedException {
        if (job.startsWith("hang") && count == 1) {
            Thread.sleep(Long.MAX_VALUE);
        }
        return switch (job.split(" ")[0]) {
            case "reject" -> AcknowledgeType.REJECT;
            case "poison" -> AcknowledgeType.RELEASE;
            case "retry" -> count == 1 ? AcknowledgeType.RELEASE : AcknowledgeType.ACCEPT;
            case "slow" -> RENEWED.add(job) ? AcknowledgeType.RENEW : AcknowledgeType.ACCEPT;
            default -> AcknowledgeType.ACCEPT;
        };
    }
}
