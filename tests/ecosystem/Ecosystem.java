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
            Cluster cluster = new Cluster(property("bootstrap"), property("cluster"));
            Path work = Path.of(property("work"));
            switch (arguments[0]) {
                case "streams" -> new StreamsStage(cluster, work).run(checks);
                case "connect" -> new ConnectStage(cluster, work).run(checks);
                case "mirror" -> new MirrorStage(new Topics(property("kafka")), cluster, work).run(checks);
                case "mirror-back" -> new MirrorBackStage(new Topics(property("kafka")), cluster, work).run(checks);
                default -> throw new IllegalArgumentException("there is no stage " + arguments[0]);
            }
        } catch (Exception | AssertionError error) {
            checks.fail(error);
            System.exit(1);
        }
        System.exit(0);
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
