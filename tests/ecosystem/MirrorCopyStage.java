import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.Collections;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Set;
import java.util.TreeMap;
import java.util.stream.Stream;
import org.apache.kafka.clients.admin.Config;
import org.apache.kafka.clients.admin.NewPartitionReassignment;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.admin.OffsetSpec;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.clients.producer.Producer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.ElectionType;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.acl.AclBinding;
import org.apache.kafka.common.acl.AclOperation;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.quota.ClientQuotaAlteration;
import org.apache.kafka.common.quota.ClientQuotaEntity;
import org.apache.kafka.common.quota.ClientQuotaFilter;
import org.apache.kafka.common.resource.ResourceType;
import org.apache.kafka.common.utils.ProducerIdAndEpoch;

/** Copies from two Kafka brokers. Those whose broker is measured or stopped are on a single one, where nothing else happens. */
final class MirrorCopyStage {
    private static final String ABANDONED = "abandoned";
    private static final String WARNING = "the copy '" + ABANDONED + "' has not been complete";
    private static final long HIGH = 5_000_000_000L;

    private final KafkaBrokers kafka;
    private final Topics there;
    private final Cluster cluster;
    private final Cluster single;

    MirrorCopyStage(Cluster cluster, Cluster single, Path work) throws Exception {
        this.kafka = new KafkaBrokers(2, work, Jvm.ownOptions());
        this.there = kafka.topics();
        this.cluster = cluster;
        this.single = single;
    }

    void run(Checks checks) throws Exception {
        // A copy is stale after two minutes, which pass during the other checks.
        checks.check("abandoned", this::abandon);
        checks.check("high-offsets", this::highOffsets);
        checks.check("tools", this::tools);
        checks.check("chain", this::chain);
        checks.check("leader-epochs", this::leaderEpochs);
        checks.check("early-stop", this::earlyStop);
        checks.check("quota", this::quota);
        checks.check("idle", this::idle);
        checks.check("stale", this::stale);
    }

    /** Creates a topic of which only this broker of the source has files. */
    private void createOn(int broker, String topic, int partitions) throws Exception {
        Map<Integer, List<Integer>> replicas = new TreeMap<>();
        for (int partition = 0; partition < partitions; partition++) {
            replicas.put(partition, List.of(broker));
        }
        there.admin.createTopics(List.of(new NewTopic(topic, replicas))).all().get();
        Checks.eventually(() -> Checks.equal(there.ends(topic).size(), partitions, "the partitions of " + topic));
    }

    private String problems() throws Exception {
        return Command.run(single.words("cluster", "--json")).require(0).json().get("problems").toString();
    }

    private String abandon() throws Exception {
        createOn(1, ABANDONED, 1);
        there.write(ABANDONED, 10);
        try (Mirror mirror = new Mirror(kafka, single, ABANDONED).start()) {
            mirror.awaitCaughtUp(ABANDONED);
        }
        String problems = problems();
        Checks.require(!problems.contains(ABANDONED), "health warns at once: " + problems);
        return "health does not warn when its mirror has just ended";
    }

    private String stale() throws Exception {
        Checks.eventually(() -> {
            String problems = problems();
            Checks.require(problems.contains(WARNING), "health does not warn of that copy alone: " + problems);
        });
        Mirror mirror = new Mirror(kafka, single, ABANDONED);
        mirror.command("status").require(1, "stale");
        mirror.command("promote", "--force", "--yes").require(0, "promoted");
        Checks.eventually(() -> Checks.require(!problems().contains(ABANDONED), "health still warns of the promoted topic"));
        return "health warns without a mirror, until the copy is promoted";
    }

    /** Kafka takes an empty log's start from the name of its segment. */
    private String highOffsets() throws Exception {
        String topic = "high";
        TopicPartition partition = new TopicPartition(topic, 0);
        Topics here = single.topics;
        createOn(2, topic, 1);
        kafka.control("stop", 2);
        Path files = kafka.directory(2).resolve(topic + "-0");
        try (Stream<Path> all = Files.list(files)) {
            for (Path file : all.filter(it -> it.getFileName().toString().startsWith("0")).toList()) {
                Files.delete(file);
            }
        }
        Files.createFile(files.resolve("%020d.log".formatted(HIGH)));
        kafka.control("resume", 2);
        there.awaitLeader(topic, 2, 1);
        Checks.eventually(() -> Checks.equal(there.written(topic), HIGH, "the end of the source"));
        try (Mirror mirror = new Mirror(kafka, single, topic).start()) {
            Checks.eventually(() -> {
                Checks.equal(here.written(topic), HIGH, "the end of the empty copy");
                var start = here.admin.listOffsets(Map.of(partition, OffsetSpec.earliest())).partitionResult(partition);
                Checks.equal(Topics.result(start).offset(), HIGH, "the start of the empty copy");
            });
            mirror.kill();
            there.write(topic, 10);
            there.consume(topic, topic, "earliest");
            String copied = mirror.start().awaitCopy(topic);
            mirror.command("promote").require(0, "promoted");
            here.write(topic, 1);
            Checks.equal(here.consume(topic, topic, "none").stream().map(ConsumerRecord::offset).toList(), List.of(HIGH + 10), "what the group read");
            return "an empty copy starts at " + HIGH + "; then " + copied + ", and a group resumes after them";
        }
    }

    private String tools() throws Exception {
        String topic = "stored";
        createOn(1, topic, 1);
        try (Producer<String, String> producer = there.producer(Map.of("transactional.id", topic))) {
            producer.initTransactions();
            producer.beginTransaction();
            Topics.send(producer, there.numbered(topic, 1, 10));
            producer.commitTransaction();
            producer.beginTransaction();
            Topics.send(producer, there.numbered(topic, 1, 10));
            producer.abortTransaction();
        }
        Checks.eventually(() -> Checks.equal(there.written(topic), 22L, "the end of the source"));
        Mirror mirror = new Mirror(kafka, single, topic);
        try (mirror) {
            mirror.start().awaitCopy(topic);
        }
        Path files = single.files(1, topic);
        single.control("stop", 1);
        List<Stored> batches = Stored.in(files);
        Checks.equal(batches.stream().map(Stored::marker).filter(it -> !it.isEmpty()).toList(), List.of("commit", "abort"), "the markers");
        Checks.equal(batches.stream().filter(it -> it.count() == 0).mapToLong(it -> it.last() - it.first() + 1).sum(), 10L, "the offsets of fillers");
        Stored.dump("--verify", single.data(1)).require(0, batches.get(0).file() + ": file verdict=ok");
        Stored.dump("--records", files).require(0, "marker=abort");
        Command.run(Ecosystem.property("program"), "doctor", "--data-dir", single.data(1).toString()).require(0);
        single.control("resume", 1);
        single.topics.awaitLeader(topic, 1, 1);
        Checks.equal(single.topics.readCommitted(topic).size(), 10, "the records after a restart");
        // Otherwise this copy would become stale too.
        mirror.command("promote").require(0, "promoted");
        return "dump and doctor accept a copy with fillers and markers";
    }

    private String chain() throws Exception {
        String topic = "chained";
        createOn(1, topic, 1);
        try (Producer<String, String> first = there.producer(Map.of()); Producer<String, String> second = cluster.topics.producer(Map.of());
                Producer<String, String> third = single.topics.producer(Map.of()); Mirror near = new Mirror(kafka, cluster, topic).start();
                Mirror far = new Mirror(cluster, single, topic).start()) {
            List<ProducerRecord<String, String>> records = there.numbered(topic, 1, 3);
            first.send(records.get(0)).get();
            ProducerIdAndEpoch id = MirrorStage.identity(first, null);
            near.awaitCopy(topic);
            far.awaitCopy(topic);
            near.command("promote").require(0, "promoted");
            MirrorStage.identity(second, id);
            Checks.equal(second.send(records.get(1)).get().offset(), 1L, "the offset in the second cluster");
            far.awaitCopy(topic);
            far.command("promote").require(0, "promoted");
            MirrorStage.identity(third, id);
            Checks.equal(third.send(records.get(2)).get().offset(), 2L, "the offset in the third cluster");
            Checks.equal(values(single.topics.readCommitted(topic)), records.stream().map(ProducerRecord::value).toList(), "the last cluster's records");
            TopicPartition partition = new TopicPartition(topic, 0);
            for (Cluster each : List.of(cluster, single)) {
                var known = each.topics.admin.describeProducers(List.of(partition)).partitionResult(partition).get().activeProducers();
                Checks.equal(known.stream().map(it -> it.producerId() + "/" + it.lastSequence()).toList(), List.of(id.producerId + "/0"), "the producers");
            }
            return "producer " + id.producerId + " writes sequence 0 in three clusters, and all three records are stored";
        }
    }

    private static List<String> values(List<ConsumerRecord<String, String>> records) {
        return records.stream().map(ConsumerRecord::value).toList();
    }

    private String leaderEpochs() throws Exception {
        String topic = "reelected";
        TopicPartition partition = new TopicPartition(topic, 0);
        Topics here = cluster.topics;
        there.create(topic, 1, Map.of());
        there.write(topic, 10);
        Checks.eventually(() -> {
            for (int round = 0; round <= 50; round++) {
                var order = Optional.of(new NewPartitionReassignment(round % 2 == 0 ? List.of(2, 1) : List.of(1, 2)));
                Topics.result(there.admin.alterPartitionReassignments(Map.of(partition, order)).all());
                Topics.result(there.admin.electLeaders(ElectionType.PREFERRED, Set.of(partition)).partitions());
            }
            there.write(topic, 10);
            List<ConsumerRecord<String, String>> records = there.read(topic);
            int epoch = records.get(records.size() - 1).leaderEpoch().orElse(-1);
            Checks.require(epoch >= 50, "the source's leader epoch is only " + epoch);
        });
        there.consume("java", topic, "earliest");
        OffsetAndMetadata committed = there.admin.listConsumerGroupOffsets("java").partitionsToOffsetAndMetadata().get().get(partition);
        Checks.require(committed.leaderEpoch().orElse(-1) >= 50, "the group has committed " + committed);
        there.admin.alterConsumerGroupOffsets("franz-go", Map.of(partition, committed)).all().get();
        there.write(topic, 10);
        try (Mirror mirror = new Mirror(kafka, cluster, topic).start()) {
            mirror.awaitCopy(topic);
            mirror.command("promote").require(0, "promoted");
        }
        here.write(topic, 10);
        List<String> unread = values(here.read(topic).stream().filter(it -> it.offset() >= committed.offset()).toList());
        Checks.equal(unread.size(), 20, "the records after the committed offset");
        Checks.equal(values(here.consume("java", topic, "none")), unread, "what Java read");
        Checks.equal(consumeWithFranz(topic, unread.get(unread.size() - 1)), unread, "what franz-go read");
        return "Java and franz-go resume at offset " + committed.offset() + " of leader epoch " + committed.leaderEpoch().orElseThrow();
    }

    /** The values that a member of the group franz-go reads, until this one. */
    private List<String> consumeWithFranz(String topic, String last) throws Exception {
        Path read = Path.of(Ecosystem.property("work"), "franz-go.out");
        Process member = new ProcessBuilder("tests/clients/groups/member.sh", "franz-go", cluster.topics.bootstrap, topic)
                .redirectOutput(read.toFile()).redirectError(Path.of(Ecosystem.property("logs"), "franz-go.log").toFile()).start();
        try {
            Checks.eventually(() -> {
                if (!member.isAlive()) {
                    throw new IllegalStateException("franz-go ended with status " + member.exitValue());
                }
                Checks.require(Files.readAllLines(read).contains(last), "franz-go has not read the last record");
            });
        } finally {
            member.destroyForcibly().waitFor();
        }
        return Files.readAllLines(read);
    }

    /** Until it has caught up, a partition skips what the source deletes. A stopped one must not keep the others in that state. */
    private String earlyStop() throws Exception {
        String topic = "halting";
        Topics here = cluster.topics;
        TopicPartition healthy = new TopicPartition(topic, 0);
        createOn(1, topic, 2);
        there.write(topic, 20);
        Path segment = kafka.directory(1).resolve(topic + "-1/00000000000000000000.log");
        long last = Files.size(segment) - 1;
        Stored.flipBit(segment, last);
        try (Mirror mirror = new Mirror(kafka, cluster, topic).start()) {
            Checks.eventually(() -> {
                Command status = mirror.command("status", "--json").require(1, "partition 1 ", "cannot be read from the source");
                Checks.require(status.json().at("/copies/0/lag_seconds").isNumber(), "the copy has not reported that it caught up");
            });
            mirror.kill();
            there.send(there.numbered(topic, 1, 10));
            there.deleteBefore(List.of(healthy), 15);
            mirror.start().awaitStatus(1, "deleted records before they were copied");
            Checks.equal(here.ends(topic).get(healthy), 10L, "the end of the partition that had caught up");
            Stored.flipBit(segment, last);
            Checks.eventually(() -> Checks.equal(here.written(topic), 20L, "the ends once the source is readable"));
            mirror.command("resync", "--partition", "0", "--yes").require(0, "continues at 15");
            return "beside an unreadable partition, the other counts as caught up and skips nothing; after resync " + mirror.awaitCopy(topic);
        }
    }

    /** Sets a quota, or removes it if `value` is null. */
    private static void setQuota(Topics of, ClientQuotaEntity entity, String key, Double value) throws Exception {
        of.admin.alterClientQuotas(List.of(new ClientQuotaAlteration(entity, List.of(new ClientQuotaAlteration.Op(key, value))))).all().get();
        Checks.eventually(() -> Checks.equal(quotas(of).getOrDefault(entity, Map.of()).get(key), value, key));
    }

    private static Map<ClientQuotaEntity, Map<String, Double>> quotas(Topics of) throws Exception {
        return Topics.result(of.admin.describeClientQuotas(ClientQuotaFilter.all()).entities());
    }

    /** A slow machine only copies less than the bound. */
    private String quota() throws Exception {
        String topic = "throttled";
        int size = 10_000;
        double rate = 500_000;
        // An import has about 1 MiB and is charged after it is served, and a client saves up half a second.
        long burst = 3_000_000;
        ClientQuotaEntity user = new ClientQuotaEntity(Map.of(ClientQuotaEntity.USER, "ANONYMOUS"));
        createOn(1, topic, 1);
        there.send(Collections.nCopies(1200, new ProducerRecord<>(topic, 0, "key", "x".repeat(size))));
        setQuota(single.topics, user, "producer_byte_rate", rate);
        long throttles = single.metric(1, "quota_throttles_total", "");
        long began = System.nanoTime();
        try (Mirror mirror = new Mirror(kafka, single, topic).start()) {
            Checks.eventually(() -> Checks.require(single.topics.written(topic) * size > burst + rate, "the copy does not grow under the quota"));
            long copied = single.topics.written(topic) * size;
            double seconds = (System.nanoTime() - began) / 1e9;
            Checks.require(copied <= burst + rate * seconds, copied + " bytes were copied in " + seconds + " s");
            Checks.require(single.metric(1, "quota_throttles_total", "") > throttles, "the mirror never had to wait");
            setQuota(single.topics, user, "producer_byte_rate", null);
            String all = mirror.awaitCopy(topic);
            mirror.command("promote").require(0, "promoted");
            return "a quota of its user held it to " + copied + " bytes in " + (long) seconds + " s, and without it " + all;
        }
    }

    private long requests(String api) throws Exception {
        return single.metric(1, "request_seconds_count", "api=\"" + api + "\"");
    }

    /** Waits for so many more requests. */
    private void awaitRequests(String api, int more) throws Exception {
        long goal = requests(api) + more;
        Checks.eventually(() -> Checks.require(requests(api) >= goal, "too few requests " + api + " arrive"));
    }

    private Map<String, Long> writes() throws Exception {
        Map<String, Long> counts = new TreeMap<>();
        for (String api : List.of("Import", "Produce", "DeleteRecords", "CreateTopic", "AddPartitions", "OffsetCommit", "CreateAcls", "DeleteAcls", "AlterClientQuotas")) {
            counts.put(api, requests(api));
        }
        return counts;
    }

    /** Requests are counted, because no client would see that a value is written again. */
    private String idle() throws Exception {
        String topic = "idle";
        Topics here = single.topics;
        ConfigResource resource = new ConfigResource(ConfigResource.Type.TOPIC, topic);
        AclBinding acl = MirrorAccessStage.allow("reader", AclOperation.READ, ResourceType.TOPIC, topic);
        createOn(1, topic, 200);
        there.write(topic, 200);
        there.consume("resting", topic, "earliest");
        there.admin.createAcls(List.of(acl)).all().get();
        setQuota(there, new ClientQuotaEntity(Map.of(ClientQuotaEntity.CLIENT_ID, "reports")), "consumer_byte_rate", 5e6);
        Map<String, Long> unmirrored = writes();
        try (Mirror mirror = new Mirror(kafka, single, topic).start("--access")) {
            mirror.awaitCaughtUp(topic);
            Checks.eventually(() -> {
                here.requireCaughtUp("resting", topic);
                Checks.equal(MirrorAccessStage.acls(here), Set.of(acl), "the ACLs");
                Checks.equal(quotas(here), quotas(there), "the quotas");
            });
            // The mirror reads the ACLs and the groups once in each of its rounds, so the first ones are over after this.
            awaitRequests("DescribeAcls", 1);
            awaitRequests("ListGroups", 1);
            Map<String, Long> writes = writes();
            for (String api : List.of("Import", "OffsetCommit", "CreateAcls", "AlterClientQuotas")) {
                Checks.require(writes.get(api) > unmirrored.get(api), "the first copy's requests " + api + " were not counted");
            }
            Config settings = here.admin.describeConfigs(List.of(resource)).all().get().get(resource);
            long began = System.nanoTime();
            long earlier = requests("TopicCommand");
            awaitRequests("DescribeAcls", 5);
            awaitRequests("ListGroups", 1);
            Checks.eventually(() -> Checks.require(requests("TopicCommand") > earlier, "the mirror does not report its progress"));
            long reports = requests("TopicCommand") - earlier;
            long seconds = Duration.ofNanos(System.nanoTime() - began).toSeconds();
            // A report is due every 30 s, and the first may be late.
            Checks.require(reports <= 2 + seconds / 30, "the topic was altered " + reports + " times in " + seconds + " s");
            Checks.equal(writes(), writes, "the requests that write");
            Checks.equal(here.admin.describeConfigs(List.of(resource)).all().get().get(resource), settings, "the settings");
            Checks.equal(here.written(topic), 200L, "the ends of the copy");
            mirror.command("promote").require(0, "promoted");
            return "with 200 partitions it wrote only " + reports + " report(s) in " + seconds + " s";
        }
    }
}
