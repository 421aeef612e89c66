import java.util.List;
import java.util.Map;
import java.util.concurrent.FutureTask;
import java.util.concurrent.atomic.AtomicBoolean;
import org.apache.kafka.clients.admin.NewPartitions;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;

/** Promotions that are early, forced or interrupted, and the procedures for a second site. */
final class PromotionStage {
    private final Source source;
    private final Cluster cluster;
    private final Topics there;
    private final Topics here;

    PromotionStage(Source source, Cluster cluster) {
        this.source = source;
        this.cluster = cluster;
        this.there = source.topics();
        this.here = cluster.topics;
    }

    void run(Checks checks) throws Exception {
        checks.check("group-ahead", this::groupAhead);
        checks.check("local-group", this::localGroup);
        checks.check("namesake", this::namesake);
        checks.check("too-early", this::tooEarly);
        checks.check("interrupted", this::interrupted);
        checks.check("added-partitions", this::addedPartitions);
        checks.check("drill", this::drill);
        checks.check("deleted-after-promotion", this::deletedAfterPromotion);
        if (source instanceof Cluster first) {
            checks.check("fail-back", () -> failBack(first));
        }
        checks.check("failover", this::failover);
    }

    private Mirror copied(String topic, int partitions) throws Exception {
        there.create(topic, partitions, Map.of());
        there.write(topic, 20);
        Mirror mirror = new Mirror(source, cluster, topic).start();
        mirror.awaitCopy(topic);
        return mirror;
    }

    private String groupAhead() throws Exception {
        Mirror mirror = copied("ahead", 2);
        mirror.kill();
        there.write("ahead", 20);
        there.consume("fast", "ahead", "earliest");
        mirror.command("promote", "--force", "--yes").require(0, "read beyond the copies", "fast", "lacks 20 offset(s)");
        here.write("ahead", 30);
        Checks.equal(here.consume("fast", "ahead", "none").size(), 30, "the records that the group read");
        return "it resumes at the copy's end, and skips no new record";
    }

    private String localGroup() throws Exception {
        String topic = "shared";
        try (Mirror mirror = copied(topic, 1)) {
            here.consume("same", topic, "earliest");
            for (String group : List.of("same", "witness")) {
                there.admin.alterConsumerGroupOffsets(group, Topics.each(there.partitions(topic), new OffsetAndMetadata(5))).all().get();
            }
            Checks.eventually(() -> here.requireOffsets("witness", Topics.each(here.partitions(topic), 5L)));
            here.requireCaughtUp("same", topic);
            there.admin.deleteConsumerGroups(List.of("witness")).all().get();
            mirror.command("promote").require(0, "keep the offsets that were committed here: same", "that the source lacks: witness");
            here.requireCaughtUp("same", topic);
        }
        return "its offsets are not overwritten";
    }

    private String namesake() throws Exception {
        there.create("named-twice", 1, Map.of());
        there.write("named-twice", 5);
        here.create("named-twice", 1, Map.of());
        copied("named-once", 1).kill();
        Mirror both = new Mirror(source, cluster, "named-.*");
        both.command("status").require(1, "do not get the records of the source: named-twice");
        both.command("promote").require(1, "do not get the records of the source: named-twice");
        both.command("promote", "--exclude", "named-twice").require(0, "promoted");
        return "an empty topic that has a copy's name here prevents the promotion";
    }

    private String tooEarly() throws Exception {
        String topic = "busy";
        AtomicBoolean writes = new AtomicBoolean(true);
        FutureTask<Void> producer = new FutureTask<>(() -> {
            while (writes.get()) {
                there.write(topic, 1);
                Thread.sleep(100);
            }
            return null;
        });
        try (Mirror mirror = copied(topic, 1)) {
            new Thread(producer).start();
            mirror.command("promote").require(1, "still written to: busy");
            writes.set(false);
            producer.get();
            mirror.kill();
            there.write(topic, 5);
            mirror.command("promote").require(1, "wait for `ringfence mirror run`");
            mirror.command("status", "--source", "127.0.0.1:1").require(1, "unknown");
            return "it is refused, and afterwards " + mirror.start().awaitCopy(topic);
        }
    }

    private String interrupted() throws Exception {
        for (int round = 0; round < 6; round++) {
            String topic = "interrupted" + round;
            try (Mirror mirror = copied(topic, 3)) {
                there.consume(topic, topic, "earliest");
                Process promote = new ProcessBuilder(mirror.words("promote")).start();
                Thread.sleep(900 + 50 * round);
                promote.destroyForcibly().waitFor();
                if (round % 3 == 0) {
                    cluster.killNextUnder(topic, () -> { });
                }
                Checks.eventually(() -> mirror.command("promote").require(0));
                here.write(topic, 6);
                there.write(topic, 60);
                if (round % 3 == 0) {
                    cluster.restartKilled();
                }
                Checks.equal(here.consume(topic, topic, "none").size(), 6, "the records that the group read");
                Checks.equal(here.written(topic), 26L, "the ends of the promoted topic");
            }
        }
        return "a repeat completes it, and no import follows";
    }

    private String addedPartitions() throws Exception {
        String topic = "growing";
        try (Mirror mirror = copied(topic, 1)) {
            there.admin.createPartitions(Map.of(topic, NewPartitions.increaseTo(3))).all().get();
            Checks.eventually(() -> Checks.equal(there.ends(topic).size(), 3, "the source's partitions"));
            there.write(topic, 30);
            String copied = mirror.awaitCopy(topic);
            String refusal = Checks.refusal(() -> here.admin.createPartitions(Map.of(topic, NewPartitions.increaseTo(4))).all().get());
            Checks.require(refusal.contains("promote"), "adding partitions to the copy got: " + refusal);
            return copied + ", and the copy cannot grow alone";
        }
    }

    private String drill() throws Exception {
        String topic = "rehearsed";
        try (Mirror mirror = copied(topic, 2)) {
            there.consume("actor", topic, "earliest");
            Checks.eventually(() -> here.requireCaughtUp("actor", topic));
            Command.run(cluster.words("mirror", "drill", "start", "--topics", topic)).require(0);
            here.write(topic, 7);
            Checks.equal(here.consume("actor", topic, "none").size(), 7, "the records that the group read in the drill");
            there.write(topic, 30);
            mirror.command("status").require(1, "is in a drill");
            cluster.killNextUnder(topic, () -> { });
            Checks.eventually(() -> Command.run(cluster.words("mirror", "drill", "end", "--yes")).require(0, "The drill has ended"));
            cluster.restartKilled();
            String copied = mirror.awaitCopy(topic);
            mirror.command("promote").require(0);
            Checks.equal(here.consume("actor", topic, "none").size(), 30, "the records that the group read after the promotion");
            return "it ends while a broker is down, the group repeats and skips nothing, and " + copied;
        }
    }

    private String deletedAfterPromotion() throws Exception {
        String topic = "discarded";
        try (Mirror mirror = copied(topic, 2)) {
            mirror.command("promote", "--force", "--yes").require(0);
            here.write(topic, 7);
            there.write(topic, 30);
            Command.run(cluster.words("topics", "delete", topic, "--yes")).require(0);
            return "after the test's topic is deleted, " + mirror.awaitCopy(topic);
        }
    }

    private String failBack(Cluster first) throws Exception {
        String topic = "returning";
        try (Mirror out = copied(topic, 2); Mirror back = new Mirror(cluster, first, topic)) {
            out.kill();
            there.write(topic, 6);
            out.command("promote", "--force", "--yes").require(0, "waives the check [lag]");
            here.write(topic, 30);
            here.consume("home", topic, "earliest");
            back.command("run", "--source", here.bootstrap, "--dry-run").require(1, "pass --reverse");
            back.start("--reverse").awaitStatus(1, "only this cluster has 6 offset(s)");
            Checks.equal(there.read(topic).size(), 26, "the records of the first site before the decision");
            back.command("resync", "--yes").require(0);
            String copied = back.awaitCopy(topic);
            back.command("promote").require(0);
            there.write(topic, 4);
            Checks.equal(there.consume("home", topic, "none").size(), 4, "the records that the group read");
            return "the first site keeps its own records until a resync, and then " + copied;
        }
    }

    private String failover() throws Exception {
        String topic = "frozen";
        try (Mirror mirror = copied(topic, 3)) {
            there.consume("survivor", topic, "earliest");
            Checks.eventually(() -> here.requireCaughtUp("survivor", topic));
            for (int broker = 1; broker <= 3; broker++) {
                source.control("pause", broker);
            }
            long began = System.nanoTime();
            mirror.command("promote", "--force", "--yes").require(0, "what the copies lack is unknown", "promoted");
            mirror.handle().destroy();
            mirror.handle().onExit().get();
            long seconds = (System.nanoTime() - began) / 1_000_000_000;
            here.write(topic, 6);
            Checks.equal(here.consume("survivor", topic, "none").size(), 6, "the records that the group read");
            for (int broker = 1; broker <= 3; broker++) {
                source.control("resume", broker);
            }
            return "with a frozen source, promote --force and the mirror ended within " + (seconds + 1) + " s";
        }
    }
}
