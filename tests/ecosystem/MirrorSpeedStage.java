import java.nio.file.Path;
import java.time.Duration;
import java.util.HexFormat;
import java.util.List;
import java.util.Map;
import java.util.Properties;
import java.util.Random;
import org.apache.kafka.clients.producer.Producer;
import org.apache.kafka.clients.producer.ProducerRecord;

/** Measures the mirror beside MirrorMaker 2. Both copy the same backlog from one Kafka broker to one replica. */
final class MirrorSpeedStage {
    /** With the optimizing compiler, as in Kafka's scripts. */
    private static final List<String> JVM = List.of("-Xmx2g", "-XX:-UsePerfData", "-Dlog4j2.configurationFile=tests/ecosystem/log4j2.properties");
    private static final int RECORDS = 30_000_000;
    /** The start of a process and its warm-up are left out. */
    private static final int WARM_UP_RECORDS = 2_000_000;
    private static final int VALUE_BYTES = 100;
    private static final Duration LONGEST = Duration.ofSeconds(20);

    private final KafkaBrokers kafka;
    private final Cluster cluster;
    private final Path work;

    /** Values per second, and the copier's CPU time per GB of them. */
    private record Speed(double megabytes, double cpuSeconds) {}

    MirrorSpeedStage(Cluster cluster, Path work) throws Exception {
        this.kafka = new KafkaBrokers(1, work, JVM);
        this.cluster = cluster;
        this.work = work;
    }

    void run(Checks checks) throws Exception {
        checks.check("plain", () -> compare("plain", "none"));
        checks.check("distant", this::distant);
        checks.check("lz4", () -> compare("lz4", "lz4"));
        checks.check("promotion", this::promotion);
    }

    private void fill(String topic, int partitions, String codec) throws Exception {
        kafka.topics().create(topic, partitions, Map.of());
        Random random = new Random(1);
        try (Producer<String, String> producer = kafka.topics().producer(Map.of("compression.type", codec))) {
            for (int at = 0; at < RECORDS; at++) {
                producer.send(new ProducerRecord<>(topic, value(random)));
            }
        }
    }

    /** Compresses to about half. */
    private static String value(Random random) {
        byte[] noise = new byte[VALUE_BYTES / 5];
        random.nextBytes(noise);
        return HexFormat.of().formatHex(noise) + "-".repeat(VALUE_BYTES - 2 * noise.length);
    }

    private Speed measure(String topic, ProcessHandle copier) throws Exception {
        Checks.eventually(() -> cluster.topics.written(topic));
        long first = 0;
        while (first < WARM_UP_RECORDS) {
            Thread.sleep(10);
            first = cluster.topics.written(topic);
        }
        long began = System.nanoTime();
        Duration cpu = copier.info().totalCpuDuration().orElseThrow();
        long last = first;
        while (last < RECORDS && System.nanoTime() - began < LONGEST.toNanos()) {
            Thread.sleep(50);
            last = cluster.topics.written(topic);
        }
        double bytes = (double) (last - first) * VALUE_BYTES;
        Speed speed = new Speed(bytes * 1e3 / (System.nanoTime() - began), copier.info().totalCpuDuration().orElseThrow().minus(cpu).toNanos() / bytes);
        copier.destroyForcibly();
        copier.onExit().get();
        cluster.topics.delete(topic);
        return speed;
    }

    private String compare(String topic, String codec) throws Exception {
        fill(topic, 4, codec);
        Properties settings = Recipe.read(1, kafka.topics(), cluster.topics);
        Recipe.useOneReplica(settings);
        settings.put("kafka->ringfence.topics", topic);
        Speed theirs = measure(topic, new Jvm("mirror-maker-" + topic, "org.apache.kafka.connect.mirror.MirrorMaker", settings, work, JVM).handle());
        Speed ours = measure(topic, new Mirror(kafka, cluster, topic).start("--replication-factor", "1").handle());
        kafka.topics().delete(topic);
        return "%.0f MB/s and %.2f CPU s/GB, and MirrorMaker %.0f MB/s and %.2f CPU s/GB".formatted(ours.megabytes, ours.cpuSeconds, theirs.megabytes, theirs.cpuSeconds);
    }

    private String distant() throws Exception {
        fill("distant", 1, "none");
        Relay.start(kafka.relayPort, kafka.farPort, Duration.ofMillis(80));
        Speed speed = measure("distant", new Mirror(kafka, cluster, "distant").startFrom("127.0.0.1:" + kafka.relayPort).handle());
        kafka.topics().delete("distant");
        return "%.0f MB/s for one partition with three replicas at 80 ms".formatted(speed.megabytes);
    }

    private String promotion() throws Exception {
        for (int number = 0; number < 20; number++) {
            kafka.topics().create("wide" + number, 50, Map.of());
        }
        try (Mirror mirror = new Mirror(kafka, cluster, "wide.*").start()) {
            for (int number = 0; number < 20; number++) {
                kafka.topics().write("wide" + number, 500);
                kafka.topics().consume("reader" + number, "wide" + number, "earliest");
            }
            Checks.eventually(() -> mirror.command("promote", "--dry-run").require(0));
            long began = System.nanoTime();
            mirror.command("promote").require(0);
            cluster.topics.write("wide19", 1);
            return "%.2f s from promote to the first write, for 1,000 partitions and 20 groups".formatted((System.nanoTime() - began) / 1e9);
        }
    }
}
