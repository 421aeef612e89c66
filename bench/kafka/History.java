import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;

/** Earlier commits, which a coordinator must load when it takes over. Each is about 10 KB of `__consumer_offsets`. */
final class History {
    static final String TOPIC = "history";
    private static final int PARTITIONS = 200;
    private static final int OTHER_GROUPS = 100;
    private static final int OTHER_GROUPS_DIVISOR = 10;
    private static final int THREADS = 16;

    /** Each of `groups` commits `commits` times. Once per cluster, other groups commit a tenth as often. */
    static void write(Admin admin, String addresses, List<String> groups, int commits) throws Exception {
        boolean isNew = !admin.listTopics().names().get().contains(TOPIC);
        if (isNew) {
            admin.createTopics(List.of(new NewTopic(TOPIC, PARTITIONS, LatencyLoad.REPLICAS))).all().get();
        }
        var pool = Executors.newFixedThreadPool(THREADS);
        var tasks = new ArrayList<Future<?>>();
        groups.forEach(group -> tasks.add(pool.submit(() -> commit(addresses, group, commits))));
        for (int index = 0; isNew && index < OTHER_GROUPS; index++) {
            String group = "earlier-" + index;
            tasks.add(pool.submit(() -> commit(addresses, group, commits / OTHER_GROUPS_DIVISOR)));
        }
        pool.shutdown();
        for (var task : tasks) {
            task.get();
        }
    }

    private static void commit(String addresses, String group, int commits) {
        Map<String, Object> settings =
            Map.of("bootstrap.servers", addresses, "group.id", group, "enable.auto.commit", false);
        try (var consumer = new KafkaConsumer<>(settings, new ByteArrayDeserializer(), new ByteArrayDeserializer())) {
            for (int turn = 0; turn < commits; turn++) {
                var offsets = new HashMap<TopicPartition, OffsetAndMetadata>();
                for (int partition = 0; partition < PARTITIONS; partition++) {
                    offsets.put(new TopicPartition(TOPIC, partition), new OffsetAndMetadata(turn));
                }
                consumer.commitSync(offsets);
            }
        }
    }
}
