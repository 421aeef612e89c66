import java.nio.charset.StandardCharsets;
import java.util.List;
import org.apache.kafka.clients.admin.TopicDescription;
import org.apache.kafka.common.ElectionType;
import org.apache.kafka.common.TopicPartitionInfo;

/** The three brokers that scripts/cluster runs. */
final class Cluster {
    final Topics topics;
    private final String directory;
    private int killed;

    Cluster(String bootstrap, String directory) {
        this.topics = new Topics(bootstrap);
        this.directory = directory;
    }

    /** Repeats `load` before, while and after the leader of the topic's first partition gets SIGKILL. */
    void killLeaderUnder(String topic, Checks.Assertion load) throws Exception {
        killUnder(partitions(topic).get(0).leader().id(), topic, load);
    }

    /** The same for another broker than last time: one that fails three times stays out of the ISR for 30 s. */
    void killNextUnder(String topic, Checks.Assertion load) throws Exception {
        killUnder(killed % 3 + 1, topic, load);
    }

    private void killUnder(int broker, String topic, Checks.Assertion load) throws Exception {
        killed = broker;
        load.run();
        Process kill = control("kill");
        do {
            load.run();
            Thread.sleep(20);
        } while (kill.isAlive());
        finish(kill);
        Checks.eventually(() -> {
            load.run();
            for (TopicPartitionInfo partition : partitions(topic)) {
                Checks.require(partition.leader() != null && partition.leader().id() != killed, topic + " has no new leader");
            }
        });
        load.run();
    }

    /** Starts the killed broker and makes it lead again, so that later checks read from the replica that was away. */
    String restartKilled() throws Exception {
        finish(control("resume"));
        Checks.eventually(() -> {
            Topics.result(topics.admin.electLeaders(ElectionType.PREFERRED, null).partitions());
            for (TopicDescription topic : Topics.result(topics.admin.describeTopics(topics.names()).allTopicNames()).values()) {
                for (TopicPartitionInfo partition : topic.partitions()) {
                    String name = topic.name() + "-" + partition.partition();
                    Checks.equal(partition.isr().size(), partition.replicas().size(), "the size of the ISR of " + name);
                    Checks.equal(partition.leader(), partition.replicas().get(0), "the leader of " + name);
                }
            }
        });
        return "broker " + killed + " is in sync and leads again";
    }

    private List<TopicPartitionInfo> partitions(String topic) throws Exception {
        return Topics.result(topics.admin.describeTopics(List.of(topic)).allTopicNames()).get(topic).partitions();
    }

    private Process control(String command) throws Exception {
        return new ProcessBuilder("scripts/cluster", "--dir", directory, command, String.valueOf(killed))
                .redirectErrorStream(true).start();
    }

    private static void finish(Process process) throws Exception {
        String output = new String(process.getInputStream().readAllBytes(), StandardCharsets.UTF_8);
        Checks.require(process.waitFor() == 0, output);
    }
}
