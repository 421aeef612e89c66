import java.io.ByteArrayInputStream;
import java.io.ByteArrayOutputStream;
import java.io.File;
import java.io.InputStream;
import java.io.PrintStream;
import java.nio.charset.StandardCharsets;
import java.util.ArrayList;
import java.util.List;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import java.util.stream.Stream;
import org.apache.kafka.common.utils.internals.Exit;
import org.apache.kafka.tools.ConfigCommand;
import org.apache.kafka.tools.ConsoleProducer;
import org.apache.kafka.tools.DumpLogSegments;
import org.apache.kafka.tools.FeatureCommand;
import org.apache.kafka.tools.GetOffsetShell;
import org.apache.kafka.tools.ProducerPerformance;
import org.apache.kafka.tools.TopicCommand;
import org.apache.kafka.tools.consumer.ConsoleConsumer;

/** Kafka's command-line tools, called as their scripts call them, but all in this process: each start of Java costs seconds. */
final class Tools {
    /** That -1 is followed by its first offset the tool says of every segment but the first, also of Kafka's own. */
    private static final Pattern COMPLAINT =
            Pattern.compile("isvalid: false|invalid bytes|Exception|Error|[0-9]+ (?<!-1 )is followed by");

    private final Report report;
    private final String bootstrap;
    private final String topic;

    Tools(Report report, String bootstrap, String prefix) {
        this.report = report;
        this.bootstrap = bootstrap;
        this.topic = prefix + "-tools";
    }

    interface Main {
        void main(String... arguments) throws Exception;
    }

    /** Instead of the end of the process. */
    private static final class Ended extends Error {
        Ended() {
            super("ended", null, false, false);
        }
    }

    void all() {
        report.check("kafka-topics", this::topics);
        report.check("kafka-console-producer", () -> ask(ConsoleProducer::main, "a:one\nb:two\n:three\n", "--topic", topic,
                // By default it drops the records after four tries of 1.5 s.
                "--request-timeout-ms", "30000",
                "--reader-property", "parse.key=true", "--reader-property", "key.separator=:"));
        report.check("kafka-console-consumer", this::consume);
        report.check("kafka-get-offsets", () -> {
            has(ask(GetOffsetShell::main, "", "--topic", topic), topic + ":0:3");
            has(ask(GetOffsetShell::main, "", "--topic", topic, "--time", "-2"), topic + ":0:0");
        });
        report.check("kafka-configs", () -> {
            ask(ConfigCommand::main, "", "--alter", "--topic", topic, "--add-config", "retention.ms=7200000");
            Report.eventually(() -> ask(ConfigCommand::main, "", "--describe", "--topic", topic).contains("retention.ms=7200000"),
                    true, "whether it is shown");
        });
        new ConfigTools(report, this, bootstrap, topic).all();
        report.check("kafka-features", () -> {
            Stream<String> brokers = Stream.concat(Stream.of("--bootstrap-server", bootstrap), Security.options());
            String said = run(FeatureCommand::main, "", Stream.concat(brokers, Stream.of("describe")).toArray(String[]::new));
            has(said, "Feature: group.version");
            has(said, "FinalizedVersionLevel: 1");
        });
        report.check("kafka-producer-perf-test", () -> {
            String said = ask(ProducerPerformance::main, "", "--topic", topic,
                    "--num-records", "5000", "--record-size", "500", "--throughput", "-1");
            has(said, "5000 records sent");
        });
        if (Security.FILE != null) {
            new AccessTools(report, this, bootstrap, topic).all();
        }
    }

    private void topics() throws Exception {
        String said = ask(TopicCommand::main, "", "--create", "--topic", topic, "--partitions", "1",
                "--config", "retention.ms=3600000", "--config", "segment.bytes=1048576");
        has(said, "Created topic " + topic);
        listed(topic, true);
        said = ask(TopicCommand::main, "", "--describe", "--topic", topic);
        has(said, "PartitionCount: 1\tReplicationFactor: 1\tConfigs: ");
        has(said, "retention.ms=3600000");
        has(said, "Partition: 0\tLeader: ");
        String other = topic + "-deleted";
        ask(TopicCommand::main, "", "--create", "--topic", other);
        listed(other, true);
        ask(TopicCommand::main, "", "--delete", "--topic", other);
        listed(other, false);
    }

    private void listed(String name, boolean expected) throws Exception {
        Report.eventually(() -> ask(TopicCommand::main, "", "--list").lines().anyMatch(name::equals), expected,
                "whether " + name + " is listed");
    }

    private void consume() throws Exception {
        String said = ask(ConsoleConsumer::main, "", "--topic", topic, "--partition", "0", "--offset", "earliest",
                "--max-messages", "3", "--timeout-ms", "100000",
                "--formatter-property", "print.key=true", "--formatter-property", "print.offset=true");
        List<String> expected = List.of("Offset:0\ta\tone", "Offset:1\tb\ttwo", "Offset:2\t\tthree");
        Report.equal(said.lines().limit(3).toList(), expected, "what was read");
    }

    /** What a tool prints that takes the brokers as most do. */
    String ask(Main tool, String input, String... arguments) throws Exception {
        Stream<String> brokers = Stream.concat(Stream.of("--bootstrap-server", bootstrap), Security.options());
        return run(tool, input, Stream.concat(brokers, Stream.of(arguments)).toArray(String[]::new));
    }

    /** Reads all segments below a directory of logs, as a clean stop leaves them. */
    void dump(File logs) {
        report.check("kafka-dump-log", () -> {
            List<String> files = new ArrayList<>();
            // What was deleted is on its way out, and no longer read by anybody.
            for (File partition : logs.listFiles(file -> file.isDirectory() && !file.getName().endsWith("-delete"))) {
                for (String segment : partition.list((directory, name) -> name.endsWith(".log"))) {
                    files.add(new File(partition, segment).getPath());
                }
            }
            String said = run(DumpLogSegments::main, "", "--deep-iteration", "--max-message-size", "70000000",
                    "--files", String.join(",", files));
            Matcher complaint = COMPLAINT.matcher(said);
            if (complaint.find()) {
                int end = Math.min(complaint.start() + 300, said.length());
                throw new Report.Mismatch("it complains: " + said.substring(complaint.start(), end));
            }
            for (String codec : List.of("none", "gzip", "snappy", "lz4", "zstd")) {
                has(said, "compresscodec: " + codec);
            }
            System.err.println("# dumped " + files.size() + " files, " + said.lines().count() + " lines");
        });
    }

    static void has(String said, String words) throws Report.Mismatch {
        if (!said.contains(words)) {
            throw new Report.Mismatch("'" + words + "' should be in: " + said.substring(0, Math.min(500, said.length())));
        }
    }

    /** What a tool prints. */
    private static synchronized String run(Main tool, String input, String... arguments) throws Exception {
        ByteArrayOutputStream said = new ByteArrayOutputStream();
        PrintStream stdout = System.out;
        PrintStream stderr = System.err;
        InputStream stdin = System.in;
        List<Integer> status = new ArrayList<>();
        Exit.setExitProcedure((code, message) -> {
            status.add(code);
            throw new Ended();
        });
        PrintStream both = new PrintStream(said, true, StandardCharsets.UTF_8);
        System.setOut(both);
        System.setErr(both);
        System.setIn(new ByteArrayInputStream(input.getBytes(StandardCharsets.UTF_8)));
        try {
            tool.main(arguments);
        } catch (Ended ended) {
            // As the process would.
        } finally {
            System.setOut(stdout);
            System.setErr(stderr);
            System.setIn(stdin);
        }
        String text = said.toString(StandardCharsets.UTF_8);
        // Some tools take the first end for an error and end once more.
        if (!status.isEmpty() && status.get(0) != 0) {
            throw new IllegalStateException("status " + status.get(0) + ": " + text);
        }
        return text;
    }
}
