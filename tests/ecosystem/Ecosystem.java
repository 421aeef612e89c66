import java.nio.file.Path;
import java.util.Map;

/** Runs one stage of scripts/ecosystem, which passes addresses and directories as system properties. */
final class Ecosystem {
    private Ecosystem() {}

    public static void main(String[] arguments) {
        Runtime.getRuntime().addShutdownHook(new Thread(
                () -> ProcessHandle.current().children().forEach(ProcessHandle::destroyForcibly)));
        Checks checks = new Checks(arguments[0]);
        try {
            Cluster cluster = new Cluster(property("cluster"));
            Path work = Path.of(property("work"));
            switch (arguments[0]) {
                case "streams" -> new StreamsStage(cluster, work).run(checks);
                case "connect" -> new ConnectStage(cluster, work).run(checks);
                case "mirror" -> new MirrorStage(source(1, work), cluster).run(checks);
                case "mirror-faults" -> {
                    Source source = source(3, work);
                    new MirrorFaultStage(source, cluster).run(checks);
                    new PromotionStage(source, cluster).run(checks);
                }
                case "mirror-clients" -> {
                    checks.check("readers", () -> MirrorStage.readWithOtherClients(cluster));
                    checks.check("old-transaction", () -> MirrorStage.abortWithOldProtocol(cluster.topics));
                }
                case "mirror-copies" -> new MirrorCopyStage(cluster, new Cluster(property("single"), 1), work).run(checks);
                case "mirror-access" -> new MirrorAccessStage(new Cluster(property("source")), work).run(checks);
                case "mirror-back" -> new MirrorBackStage(source(1, work), cluster, work).run(checks);
                case "mirror-maker" -> new MirrorMakerStage(source(1, work).topics(), cluster, work).run(checks);
                case "mirror-speed" -> new MirrorSpeedStage(cluster, work).run(checks);
                default -> throw new IllegalArgumentException("there is no stage " + arguments[0]);
            }
        } catch (Exception | AssertionError error) {
            checks.fail(error);
            System.exit(1);
        }
        System.exit(0);
    }

    /** The secured Ringfence cluster if the script has started one, and otherwise a Kafka with so many brokers. */
    private static Source source(int brokers, Path work) throws Exception {
        String directory = property("source");
        return directory.isEmpty() ? new KafkaBrokers(brokers, work, Jvm.ownOptions()) : new Cluster(directory);
    }

    static String property(String name) {
        String value = System.getProperty("ecosystem." + name);
        if (value == null) {
            throw new IllegalStateException("ecosystem." + name + " is not set; run scripts/ecosystem");
        }
        return value;
    }

    /** Topic settings with which a few records are cleaned within a second or two. */
    static Map<String, String> eagerCleaning() {
        return Map.of("segment.ms", "500", "min.cleanable.dirty.ratio", "0");
    }
}
