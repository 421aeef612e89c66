import java.nio.channels.FileChannel;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.StandardOpenOption;
import java.util.Comparator;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Set;
import java.util.stream.Collectors;
import java.util.stream.IntStream;
import org.apache.kafka.clients.admin.NewPartitionReassignment;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.producer.Producer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.ElectionType;
import org.apache.kafka.common.TopicPartition;

/** What a source does to records that are, or are not yet, copied. It has three brokers. */
final class MirrorFaultStage {
    private static final long MONTH_MS = 30L * 86_400_000;

    private final Source source;
    private final Cluster cluster;
    private final Topics there;
    private final Topics here;

    MirrorFaultStage(Source source, Cluster cluster) {
        this.source = source;
        this.cluster = cluster;
        this.there = source.topics();
        this.here = cluster.topics;
    }

    void run(Checks checks) throws Exception {
        checks.check("compaction", this::compaction);
        checks.check("repair", this::repair);
        checks.check("copy-cleaned", this::copyCleaned);
        checks.check("missed-tombstone", this::missedTombstone);
        checks.check("re-creation", this::reCreation);
        checks.check("deletions", this::deletions);
        checks.check("overtaken", this::overtaken);
        checks.check("follow-deletes", this::followDeletes);
        checks.check("old-records", this::oldRecords);
        checks.check("elections", this::elections);
        if (source instanceof KafkaBrokers kafka) {
            checks.check("lost-tail", () -> lostTail(kafka));
        }
    }

    private Mirror mirror(String topic) {
        return new Mirror(source, cluster, topic);
    }

    private void createCompacted(String topic, String tombstoneMs) throws Exception {
        Map<String, String> settings = new HashMap<>(Ecosystem.eagerCleaning());
        settings.putAll(Map.of("cleanup.policy", "compact", "delete.retention.ms", tombstoneMs));
        there.create(topic, 1, settings);
    }

    private void put(String topic, String key, String value) throws Exception {
        there.send(List.of(new ProducerRecord<>(topic, 0, key, value)));
    }

    private String compaction() throws Exception {
        String topic = "sparse";
        createCompacted(topic, "3600000");
        there.write(topic, 500);
        put(topic, "key7", null);
        String removed = there.awaitCompaction(() -> there.write(topic, 1), topic);
        // Neither side cleans any more, so that both keep the same records.
        there.set(topic, "min.compaction.lag.ms", "86400000");
        try (Mirror mirror = mirror(topic).start()) {
            mirror.awaitCopy(topic);
            cluster.killLeaderUnder(topic, () -> there.write(topic, 3));
            cluster.restartKilled();
            return "the source " + removed + "; " + mirror.awaitCopy(topic) + " after a change of leader";
        }
    }

    /** Damages the compacted copy of the check before on its leader, because clients read only that replica. */
    private String repair() throws Exception {
        String topic = "sparse";
        // A restart would write the batch again while the journal has it. This is more than all journals of a broker hold.
        here.create("bulk", 16, Map.of());
        String value = "x".repeat(500_000);
        here.send(IntStream.range(0, 640).mapToObj(it -> new ProducerRecord<>("bulk", it % 16, "key", value)).toList());
        here.delete("bulk");
        int broker = cluster.leader(topic);
        Path files = cluster.files(broker, topic);
        cluster.stop(broker);
        List<Stored> batches = Stored.in(files);
        Checks.require(batches.stream().anyMatch(it -> it.count() <= it.last() - it.first()), "the copy has no gap: " + batches);
        Stored damaged = batches.stream().max(Comparator.comparingInt(Stored::count)).orElseThrow();
        Stored.flipBit(damaged.file(), damaged.position() + damaged.bytes() - 1);
        Stored.dump("--verify", files).require(1, "damage");
        cluster.restartKilled();
        Checks.eventually(() -> {
            cluster.commandAt(broker, "scrub", topic).require(0);
            Checks.require(cluster.metric(broker, "restored_ranges_total", "") > 0, "nothing was repaired from another replica");
        });
        Stored.dump("--verify", files).require(0);
        Checks.equal(Stored.in(files), batches, "the batches of the repaired replica");
        here.awaitLeader(topic, broker, 3);
        try (Mirror mirror = mirror(topic).start()) {
            there.write(topic, 3);
            return "offsets " + damaged.first() + " to " + damaged.last() + " are repaired, and " + mirror.awaitCopy(topic);
        }
    }

    /** Only the copy is compacted, with the markers and fillers that it has for transactions. */
    private String copyCleaned() throws Exception {
        String topic = "cleaned";
        there.create(topic, 1, Ecosystem.eagerCleaning());
        String[] options = {"--config", "cleanup.policy=compact", "--config", "delete.retention.ms=0"};
        try (Mirror mirror = mirror(topic).start(options); Producer<String, String> producer = there.producer(Map.of("transactional.id", topic))) {
            producer.initTransactions();
            for (int round = 0; round < 10; round++) {
                producer.beginTransaction();
                Topics.send(producer, there.numbered(topic, 1, 40));
                if (round % 3 == 0) {
                    producer.abortTransaction();
                } else {
                    producer.commitTransaction();
                }
            }
            Checks.eventually(() -> Checks.equal(here.written(topic), 410L, "the end of the copy"));
            String removed = here.awaitCompaction(() -> there.write(topic, 1), topic);
            mirror.kill();
            there.write(topic, 1);
            mirror.start(options);
            Checks.eventually(() -> Checks.equal(here.ends(topic), there.ends(topic), "the ends of the copy"));
            Checks.equal(latest(here.read(topic)), latest(there.readCommitted(topic)), "the latest records");
            mirror.command("verify").require(0);
            return "the copy " + removed + ", and continues after a restart";
        }
    }

    private static Map<String, Long> latest(List<ConsumerRecord<String, String>> records) {
        return records.stream().collect(Collectors.toMap(ConsumerRecord::key, ConsumerRecord::offset, Math::max));
    }

    private String missedTombstone() throws Exception {
        String topic = "forgotten";
        createCompacted(topic, "1000");
        put(topic, "gone", "value");
        try (Mirror mirror = mirror(topic).start()) {
            mirror.awaitCaughtUp(topic);
            mirror.kill();
            put(topic, "gone", null);
            Checks.eventually(() -> {
                put(topic, "other", "value");
                Checks.require(there.read(topic).stream().noneMatch(it -> it.key().equals("gone")), "the tombstone is still there");
            });
            there.set(topic, "min.compaction.lag.ms", "86400000");
            // That comes too late for this tombstone.
            there.set(topic, "delete.retention.ms", "86400000");
            mirror.start().awaitStatus(1, "stopped", "tombstone", "resync");
            mirror.command("resync").require(1, "--yes");
            Checks.equal(here.read(topic).size(), 1, "the records of the stopped copy");
            mirror.command("resync", "--yes").require(0, "deletes the whole copy");
            return "it stops, and after resync " + mirror.awaitCopy(topic);
        }
    }

    private String reCreation() throws Exception {
        String topic = "twice";
        there.create(topic, 1, Map.of());
        there.write(topic, 10);
        try (Mirror mirror = mirror(topic).start()) {
            mirror.awaitCopy(topic);
            List<String> first = Mirror.describe(here.read(topic));
            there.delete(topic);
            there.create(topic, 1, Map.of());
            there.write(topic, 30);
            mirror.awaitStatus(1, "created again");
            Checks.equal(Mirror.describe(here.read(topic)), first, "the stopped copy");
            mirror.command("resync", "--yes").require(0, "The source has none of them");
            return "it stops, and after resync " + mirror.awaitCopy(topic);
        }
    }

    private String deletions() throws Exception {
        String topic = "deleted";
        there.create(topic, 2, Map.of());
        there.write(topic, 10);
        try (Mirror mirror = mirror(topic).start()) {
            mirror.awaitCopy(topic);
            here.admin.deleteTopics(List.of(topic)).all().get();
            there.write(topic, 10);
            mirror.awaitCopy(topic);
            there.delete(topic);
            mirror.awaitStatus(1, "no longer has the topic");
            mirror.command("promote").require(1, "nothing was promoted");
            mirror.command("promote", "--force", "--yes").require(0, "promoted");
            here.write(topic, 2);
            Checks.equal(here.read(topic).size(), 22, "the records of the promoted topic");
        }
        return "a deleted copy is made again, and one whose source is deleted stays";
    }

    private String overtaken() throws Exception {
        String topic = "overtaken";
        there.create(topic, 2, Map.of());
        there.write(topic, 100);
        there.deleteBefore(topic, 20);
        try (Mirror mirror = mirror(topic).start()) {
            mirror.awaitCaughtUp(topic);
            mirror.kill();
            there.write(topic, 100);
            there.deleteBefore(List.of(new TopicPartition(topic, 1)), 80);
            mirror.start().awaitStatus(1, "deleted records before they were copied");
            Checks.eventually(() -> Checks.equal(here.written(topic), 100L + 50, "the ends, of which only one has stopped"));
            mirror.command("resync", "--partition", "1", "--yes").require(0, "partition 1 loses 30 offset(s) and continues at 80");
            String copied = mirror.awaitCopy(topic);
            mirror.awaitStatus(0, "complete");
            return "one partition stops, and after resync " + copied;
        }
    }

    private String followDeletes() throws Exception {
        String topic = "repartition";
        there.create(topic, 1, Map.of());
        there.write(topic, 100);
        try (Mirror mirror = mirror(topic).start("--follow-deletes", topic)) {
            mirror.awaitCopy(topic);
            there.deleteBefore(topic, 37);
            Checks.eventually(() -> Checks.equal(here.read(topic).size(), 63, "the records of the copy"));
            mirror.kill();
            there.write(topic, 5);
            return "the starts are equal, and after a restart " + mirror.start("--follow-deletes", topic).awaitCopy(topic);
        }
    }

    private String oldRecords() throws Exception {
        there.create("old", 2, Map.of("segment.ms", "500"));
        there.write("old", 40);
        there.deleteBefore("old", 20);
        there.send(List.of(new ProducerRecord<>("old", 0, System.currentTimeMillis() - MONTH_MS, "key", "value")));
        there.set("old", "message.timestamp.before.max.ms", "3600000");
        try (Mirror mirror = mirror("old").start()) {
            mirror.awaitCopy("old");
            there.set("old", "cleanup.policy", "compact");
            Checks.eventually(() -> Checks.equal(here.setting("old", "cleanup.policy"), "", "the copy's cleanup.policy"));
            there.set("old", "cleanup.policy", "delete");
            there.set("old", "retention.ms", "1000");
            mirror.awaitStatus(0, "keeps more than its source", "retention.ms=1000");
            Checks.equal(here.setting("old", "retention.ms"), "-1", "the copy's retention.ms");
            Checks.equal(here.read("old").size(), 1, "the records of the copy");
        }
        return "an emptied partition has its end, and a record of last month outlasts a cut of the source's retention";
    }

    private void createOn(String topic, List<Integer> brokers) throws Exception {
        there.admin.createTopics(List.of(new NewTopic(topic, Map.of(0, brokers)).configs(Map.of("min.insync.replicas", "1")))).all().get();
        there.awaitLeader(topic, brokers.get(0), brokers.size());
        there.awaitServed(topic);
        there.write(topic, 10);
    }

    private String elections() throws Exception {
        String topic = "elected";
        Set<TopicPartition> partition = Set.of(new TopicPartition(topic, 0));
        createOn(topic, List.of(2, 3));
        try (Mirror mirror = mirror(topic).start()) {
            for (int round = 0; round < 6; round++) {
                List<Integer> order = round % 2 == 0 ? List.of(3, 2) : List.of(2, 3);
                there.admin.alterPartitionReassignments(Topics.each(partition, Optional.of(new NewPartitionReassignment(order)))).all().get();
                Checks.eventually(() -> {
                    Topics.result(there.admin.electLeaders(ElectionType.PREFERRED, partition).partitions());
                    there.requireLeader(topic, order.get(0), 2);
                });
                there.write(topic, 10);
                mirror.awaitCopy(topic);
            }
            source.control("stop", 3);
            there.awaitLeader(topic, 2, 1);
            there.write(topic, 10);
            mirror.awaitCopy(topic);
            List<String> copied = Mirror.describe(here.read(topic));
            source.control("stop", 2);
            source.control("resume", 3);
            Checks.eventually(() -> {
                Topics.result(there.admin.electLeaders(ElectionType.UNCLEAN, partition).partitions());
                there.requireLeader(topic, 3, 1);
            });
            there.write(topic, 30);
            mirror.awaitStatus(1, "lost or replaced records");
            Checks.equal(Mirror.describe(here.read(topic)), copied, "the stopped copy");
            source.control("resume", 2);
            Checks.eventually(() -> Checks.equal(Topics.result(there.admin.describeCluster().nodes()).size(), 3, "the source's brokers"));
        }
        return "it continues after six clean elections, and stops after an unclean one";
    }

    /** Ringfence syncs before it acknowledges, so only Kafka can lose a tail. */
    private String lostTail(KafkaBrokers kafka) throws Exception {
        String topic = "unsynced";
        createOn(topic, List.of(2));
        Path segment = kafka.directory(2).resolve(topic + "-0/00000000000000000000.log");
        long synced = Files.size(segment);
        there.write(topic, 10);
        try (Mirror mirror = mirror(topic).start()) {
            mirror.awaitCopy(topic);
            List<String> copied = Mirror.describe(here.read(topic));
            mirror.kill();
            kafka.control("kill", 2);
            try (FileChannel file = FileChannel.open(segment, StandardOpenOption.WRITE)) {
                file.truncate(synced);
            }
            kafka.control("resume", 2);
            Checks.eventually(() -> Checks.equal(there.written(topic), 10L, "the end of the source"));
            there.write(topic, 30);
            mirror.start().awaitStatus(1, "lost or replaced records");
            Checks.equal(Mirror.describe(here.read(topic)), copied, "the stopped copy");
        }
        return "it stops, and keeps its records";
    }
}
