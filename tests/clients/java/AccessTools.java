import java.util.List;
import java.util.Map;
import java.util.concurrent.ExecutionException;
import java.util.stream.Stream;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.tools.AclCommand;
import org.apache.kafka.tools.ConfigCommand;

/** Manages a user and its ACLs with Kafka's tools, and checks what that user can do after each step. */
record AccessTools(Report report, Tools tools, String bootstrap, String topic) {
    private static final String USER = "guest";
    private static final String PASSWORD = "guest-password";
    private static final String MECHANISM = "SCRAM-SHA-512";

    void all() {
        report.check("kafka-configs-add-user", () -> {
            user("--alter", "--add-config", MECHANISM + "=[iterations=8192,password=" + PASSWORD + "]");
            expect(PASSWORD, "TopicAuthorizationException");
        });
        report.check("kafka-configs-describe-user", () -> Tools.has(user("--describe"), MECHANISM + "=iterations=8192"));
        report.check("refused-wrong-password", () -> expect("wrong", "SaslAuthenticationException"));
        report.check("kafka-acls-add", () -> {
            acls("--add", "--allow-principal", "User:" + USER, "--operation", "Read");
            expect(PASSWORD, "allowed");
        });
        report.check("kafka-acls-list",
                () -> Tools.has(acls("--list"), "principal=User:" + USER + ", host=*, operation=READ, permissionType=ALLOW"));
        report.check("kafka-acls-remove", () -> {
            acls("--remove", "--force", "--allow-principal", "User:" + USER, "--operation", "Read");
            expect(PASSWORD, "TopicAuthorizationException");
        });
        report.check("kafka-configs-delete-user", () -> {
            user("--alter", "--delete-config", MECHANISM);
            expect(PASSWORD, "SaslAuthenticationException");
        });
    }

    private String user(String... arguments) throws Exception {
        return tools.ask(ConfigCommand::main, "", join(arguments, "--entity-type", "users", "--entity-name", USER));
    }

    private String acls(String... arguments) throws Exception {
        return tools.ask(AclCommand::main, "", join(arguments, "--topic", topic));
    }

    private static String[] join(String[] first, String... more) {
        return Stream.concat(Stream.of(first), Stream.of(more)).toArray(String[]::new);
    }

    private void expect(String password, String outcome) throws Exception {
        Report.eventually(() -> describeTopic(password), outcome, "the outcome for the user");
    }

    private String describeTopic(String password) throws InterruptedException {
        String login = "org.apache.kafka.common.security.scram.ScramLoginModule required username=\"%s\" password=\"%s\";"
                .formatted(USER, password);
        Map<String, Object> settings = Map.of("bootstrap.servers", bootstrap, "sasl.mechanism", MECHANISM, "sasl.jaas.config", login);
        try (Admin admin = Admin.create(Security.with(settings))) {
            admin.describeTopics(List.of(topic)).allTopicNames().get();
            return "allowed";
        } catch (ExecutionException error) {
            return error.getCause().getClass().getSimpleName();
        }
    }
}
