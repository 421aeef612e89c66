import java.nio.file.Files;
import java.nio.file.Path;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import org.apache.kafka.common.acl.AccessControlEntry;
import org.apache.kafka.common.acl.AclBinding;
import org.apache.kafka.common.acl.AclBindingFilter;
import org.apache.kafka.common.acl.AclOperation;
import org.apache.kafka.common.acl.AclPermissionType;
import org.apache.kafka.common.resource.PatternType;
import org.apache.kafka.common.resource.ResourcePattern;
import org.apache.kafka.common.resource.ResourceType;

/** From a Kafka where the mirror logs in with the rights of docs/reference/mirroring.md, to a secured cluster that gets its ACLs. */
final class MirrorAccessStage implements Source {
    private static final String TOPIC = "guarded";
    private static final AclBinding READER = allow("reader", AclOperation.READ, ResourceType.TOPIC, TOPIC);

    private final KafkaBrokers kafka;
    private final Cluster secured;
    private final Path login;

    MirrorAccessStage(Cluster secured, Path work) throws Exception {
        this.kafka = new KafkaBrokers(1, work, Jvm.ownOptions());
        this.secured = secured;
        login = Files.writeString(work.resolve("mirror-login.properties"), """
                security.protocol=SASL_PLAINTEXT
                sasl.mechanism=PLAIN
                sasl.jaas.config=org.apache.kafka.common.security.plain.PlainLoginModule required username="mirror" password="mirror-password";
                """);
    }

    @Override
    public Topics topics() {
        return kafka.topics();
    }

    @Override
    public List<String> login() {
        return List.of("--source-config", login.toString());
    }

    @Override
    public void control(String command, int broker) throws Exception {
        kafka.control(command, broker);
    }

    void run(Checks checks) throws Exception {
        topics().create(TOPIC, 2, Map.of());
        topics().write(TOPIC, 20);
        topics().consume("guards", TOPIC, "earliest");
        grant(allow("mirror", AclOperation.READ, ResourceType.TOPIC, TOPIC), allow("mirror", AclOperation.DESCRIBE_CONFIGS, ResourceType.TOPIC, TOPIC));
        try (Mirror mirror = new Mirror(this, secured, TOPIC).startFrom("127.0.0.1:" + kafka.loginPort, "--access")) {
            checks.check("hidden-groups", () -> hiddenGroups(mirror));
            Set<AclBinding> own = acls(secured.topics);
            checks.check("acls", () -> follow(own));
            checks.check("failover", () -> failover(mirror, own));
        }
    }

    private String hiddenGroups(Mirror mirror) throws Exception {
        String copied = mirror.awaitCopy(TOPIC);
        mirror.command("promote").require(1, "may hide groups");
        grant(allow("mirror", AclOperation.DESCRIBE, ResourceType.CLUSTER, "kafka-cluster"));
        Checks.eventually(() -> mirror.command("promote", "--dry-run").require(1, "GROUP_AUTHORIZATION_FAILED"));
        grant(allow("mirror", AclOperation.DESCRIBE, ResourceType.GROUP, "*"));
        Checks.eventually(() -> secured.topics.requireCaughtUp("guards", TOPIC));
        return copied + ", and promote refuses until the user may see all groups";
    }

    private String follow(Set<AclBinding> own) throws Exception {
        grant(allow("mirror", AclOperation.DESCRIBE_CONFIGS, ResourceType.CLUSTER, "kafka-cluster"), READER);
        awaitAcls(own, true);
        topics().admin.deleteAcls(List.of(READER.toFilter())).all().get();
        awaitAcls(own, false);
        return "a grant and a removal are followed, and the cluster's own " + own.size() + " stay";
    }

    /** The mirror asks broker 1 first, and changes of ACLs need the controller. */
    private String failover(Mirror mirror, Set<AclBinding> own) throws Exception {
        secured.killUnder(1, TOPIC, () -> { });
        grant(READER);
        awaitAcls(own, true);
        secured.control("resume", 1);
        Checks.eventually(() -> Checks.equal(Topics.result(secured.topics.admin.describeTopics(List.of(TOPIC)).allTopicNames()).get(TOPIC)
                .partitions().stream().map(it -> it.isr().size()).toList(), List.of(3, 3), "the sizes of the ISRs"));
        int controller = Command.run(secured.words("cluster", "--json")).require(0).json().path("controller").asInt();
        Checks.require(controller > 0, "there is no controller");
        secured.killUnder(controller, TOPIC, () -> { });
        topics().admin.deleteAcls(List.of(READER.toFilter())).all().get();
        awaitAcls(own, false);
        secured.control("resume", controller);
        topics().write(TOPIC, 20);
        String copied = mirror.awaitCopy(TOPIC);
        Checks.eventually(() -> mirror.command("promote").require(0, "promoted"));
        return "a grant is followed without broker 1, and a removal without the former controller " + controller + "; " + copied;
    }

    private void awaitAcls(Set<AclBinding> own, boolean hasReader) throws Exception {
        Checks.eventually(() -> {
            Set<AclBinding> all = acls(topics());
            Checks.equal(all.contains(READER), hasReader, "whether Kafka has the reader's ACL");
            all.addAll(own);
            Checks.equal(acls(secured.topics), all, "the ACLs");
        });
    }

    private void grant(AclBinding... acls) throws Exception {
        topics().admin.createAcls(List.of(acls)).all().get();
    }

    static Set<AclBinding> acls(Topics of) throws Exception {
        return new HashSet<>(Topics.result(of.admin.describeAcls(AclBindingFilter.ANY).values()));
    }

    static AclBinding allow(String user, AclOperation operation, ResourceType type, String name) {
        return new AclBinding(new ResourcePattern(type, name, PatternType.LITERAL), new AccessControlEntry("User:" + user, "*", operation, AclPermissionType.ALLOW));
    }
}
