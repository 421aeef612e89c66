import java.util.Map;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.tools.ConfigCommand;

/** kafka-configs on brokers, loggers and quotas. Other suites share the brokers, so no value limits anything. */
final class ConfigTools {
    private static final String RETENTION = "log.cleaner.delete.retention.ms";
    private static final String LOGGER = "ringfence_engine";

    private final Report report;
    private final Tools tools;
    private final String bootstrap;
    private final String topic;

    ConfigTools(Report report, Tools tools, String bootstrap, String topic) {
        this.report = report;
        this.tools = tools;
        this.bootstrap = bootstrap;
        this.topic = topic;
    }

    void all() {
        report.check("kafka-configs-cluster-default", this::clusterDefault);
        report.check("kafka-configs-broker", () -> setAndDelete("--broker " + broker(), RETENTION, "2000000000000",
                "DYNAMIC_BROKER_CONFIG:" + RETENTION + "=2000000000000"));
        report.check("kafka-configs-logger", () -> setAndDelete("--broker-logger " + broker(), LOGGER, "ERROR", LOGGER + "=ERROR"));
        report.check("kafka-configs-client-quota", () -> setAndDelete("--client " + topic, "producer_byte_rate", "1024",
                "client-id '" + topic + "' are producer_byte_rate=1024"));
        report.check("kafka-configs-user-quota", () -> setAndDelete("--user " + topic + " --client-defaults", "request_percentage", "12.5",
                "request_percentage=12.5"));
    }

    private void clusterDefault() throws Exception {
        String setting = RETENTION + "=1000000000000";
        String inherited = "DYNAMIC_DEFAULT_BROKER_CONFIG:" + setting;
        configs("--alter --broker-defaults --add-config " + setting);
        shown("--broker-defaults", setting, true);
        shown("--all --topic " + topic, inherited, true);
        configs("--alter --broker-defaults --delete-config " + RETENTION);
        shown("--all --topic " + topic, inherited, false);
    }

    private void setAndDelete(String entity, String key, String value, String description) throws Exception {
        configs("--alter " + entity + " --add-config " + key + "=" + value);
        shown(entity, description, true);
        configs("--alter " + entity + " --delete-config " + key);
        shown(entity, description, false);
    }

    private void shown(String entity, String text, boolean expected) throws Exception {
        Report.eventually(() -> configs("--describe " + entity).contains(text), expected, "whether " + text + " is shown");
    }

    private String configs(String arguments) throws Exception {
        return tools.ask(ConfigCommand::main, "", arguments.split(" "));
    }

    private int broker() throws Exception {
        try (Admin admin = Admin.create(Security.with(Map.of("bootstrap.servers", bootstrap)))) {
            return admin.describeCluster().nodes().get().iterator().next().id();
        }
    }
}
