import java.io.InputStream;
import java.io.Reader;
import java.net.Proxy;
import java.net.URI;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Properties;
import java.util.stream.Collectors;
import java.util.stream.IntStream;
import org.apache.kafka.clients.admin.TopicDescription;
import org.apache.kafka.common.ElectionType;
import org.apache.kafka.common.TopicPartitionInfo;

/** The brokers that scripts/cluster runs. */
final class Cluster implements Source {
    final Topics topics;
    private final String directory;
    private final int port;
    private final int brokers;
    /** The superuser's client settings, which exist if the cluster is secured. */
    private final Path admin;
    private int killed;

    Cluster(String directory) throws Exception {
        this(directory, 3);
    }

    Cluster(String directory, int brokers) throws Exception {
        this.directory = directory;
        this.brokers = brokers;
        port = Integer.parseInt((String) load(Path.of(directory, "settings")).get("port"));
        admin = Path.of(directory, "security/admin.properties");
        topics = new Topics(addresses(3), Files.exists(admin) ? load(admin) : Map.of());
    }

    private static Map<String, Object> load(Path file) throws Exception {
        Properties properties = new Properties();
        try (Reader reader = Files.newBufferedReader(file)) {
            properties.load(reader);
        }
        Map<String, Object> all = new HashMap<>();
        properties.forEach((key, value) -> all.put((String) key, value));
        return all;
    }

    private String addresses(int listener) {
        return IntStream.rangeClosed(1, brokers).mapToObj(id -> address(id, listener)).collect(Collectors.joining(","));
    }

    private String address(int broker, int listener) {
        return "127.0.0.1:" + (port + 10 * broker + listener);
    }

    /** The sum of a metric's series that have this text in their labels. The cluster must not be secured. */
    long metric(int broker, String name, String label) throws Exception {
        try (InputStream page = URI.create("http://" + address(broker, 2) + "/metrics").toURL().openConnection(Proxy.NO_PROXY).getInputStream()) {
            return new String(page.readAllBytes(), StandardCharsets.UTF_8).lines()
                    .filter(it -> it.split("[{ ]", 2)[0].equals("ringfence_" + name) && it.contains(label))
                    .mapToLong(it -> (long) Double.parseDouble(it.substring(it.lastIndexOf(' ') + 1))).sum();
        }
    }

    Path data(int broker) {
        return Path.of(directory, String.valueOf(broker), "data");
    }

    /** The directory of the topic's first partition. */
    Path files(int broker, String topic) throws Exception {
        String id = Command.run(words("topics", "describe", topic, "--json")).require(0).json().get("id").asText();
        return data(broker).resolve("logs/" + id + "-0");
    }

    int leader(String topic) throws Exception {
        return partitions(topic).get(0).leader().id();
    }

    /** Ends a broker politely, until {@link #restartKilled}. */
    void stop(int broker) throws Exception {
        killed = broker;
        control("stop", broker);
    }

    /** A `ringfence` command for this cluster. */
    List<String> words(String... arguments) {
        return wordsFor(addresses(0), arguments);
    }

    /** Runs a command that concerns only the broker that it asks. */
    Command commandAt(int broker, String... arguments) throws Exception {
        return Command.run(wordsFor(address(broker, 0), arguments));
    }

    private List<String> wordsFor(String bootstrap, String... arguments) {
        List<String> words = new ArrayList<>(List.of(Ecosystem.property("program")));
        words.addAll(List.of(arguments));
        words.addAll(List.of("--bootstrap", bootstrap));
        words.addAll(login("--command-config"));
        return words;
    }

    private List<String> login(String option) {
        return Files.exists(admin) ? List.of(option, admin.toString()) : List.of();
    }

    @Override
    public List<String> login() {
        return login("--source-config");
    }

    @Override
    public Topics topics() {
        return topics;
    }

    @Override
    public void control(String command, int broker) throws Exception {
        finish(start(command, broker));
    }

    /** Repeats `load` before, while and after the leader of the topic's first partition gets SIGKILL. */
    void killLeaderUnder(String topic, Checks.Assertion load) throws Exception {
        killUnder(leader(topic), topic, load);
    }

    /** The same for another broker than last time: one that fails three times stays out of the ISR for 30 s. */
    void killNextUnder(String topic, Checks.Assertion load) throws Exception {
        killUnder(killed % 3 + 1, topic, load);
    }

    void killUnder(int broker, String topic, Checks.Assertion load) throws Exception {
        killed = broker;
        load.run();
        Process kill = start("kill", killed);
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
        control("resume", killed);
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

    private Process start(String command, int broker) throws Exception {
        return new ProcessBuilder("scripts/cluster", "--dir", directory, command, String.valueOf(broker))
                .redirectErrorStream(true).start();
    }

    private static void finish(Process process) throws Exception {
        String output = new String(process.getInputStream().readAllBytes(), StandardCharsets.UTF_8);
        Checks.require(process.waitFor() == 0, output);
    }
}
