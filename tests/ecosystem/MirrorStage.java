import java.lang.reflect.Field;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.Producer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.quota.ClientQuotaAlteration;
import org.apache.kafka.common.quota.ClientQuotaEntity;
import org.apache.kafka.common.quota.ClientQuotaFilter;
import org.apache.kafka.common.utils.ProducerIdAndEpoch;

/** The move of docs/migrating.md, with transactions, producer ids and leader epochs that must not take effect in the copy. */
final class MirrorStage {
    private final Source source;
    private final Cluster cluster;
    private final Topics there;
    private final Topics here;

    MirrorStage(Source source, Cluster cluster) {
        this.source = source;
        this.cluster = cluster;
        this.there = source.topics();
        this.here = cluster.topics;
    }

    void run(Checks checks) throws Exception {
        checks.check("transactions", this::transactions);
        checks.check("open-transaction", this::openTransaction);
        checks.check("colliding-producers", this::collidingProducers);
        checks.check("cut-over", this::cutOver);
        checks.check("quotas", this::quotas);
    }

    private static Producer<String, String> transactional(Topics to, String id, String codec) {
        Producer<String, String> producer = to.producer(Map.of("transactional.id", id, "compression.type", codec,
                "transaction.timeout.ms", 600_000));
        producer.initTransactions();
        return producer;
    }

    private String transactions() throws Exception {
        String topic = "interleaved";
        there.create(topic, 2, Map.of());
        try (Producer<String, String> one = transactional(there, "one", "gzip"); Producer<String, String> two = transactional(there, "two", "none")) {
            for (int round = 0; round < 4; round++) {
                one.beginTransaction();
                two.beginTransaction();
                for (int part = 0; part < 2; part++) {
                    Topics.send(one, there.numbered(topic, 2, 10));
                    there.write(topic, 6);
                    Topics.send(two, there.numbered(topic, 2, 10));
                }
                (round % 2 == 0 ? one : two).commitTransaction();
                (round % 2 == 0 ? two : one).abortTransaction();
            }
        }
        // The last markers follow the end of the abort.
        Checks.eventually(() -> Checks.equal(there.written(topic), 4L * (2 * 26 + 4), "the source's offsets"));
        try (Mirror mirror = new Mirror(source, cluster, topic).start()) {
            String copied = mirror.awaitCopy(topic);
            Checks.equal(here.readCommitted(topic).size(), 4 * 2 * 16, "the committed records");
            refuseWriters(topic);
            return copied + ", and no producer or transaction can write to the copy";
        }
    }

    /** Reads the copy that an earlier stage has made of interleaved transactions. */
    static String readWithOtherClients(Cluster cluster) throws Exception {
        var records = cluster.topics.read("interleaved");
        String last = String.valueOf(records.get(records.size() - 1).offset());
        List<String> expected = records.stream().map(it -> "1000000:0 %d %d %s %s".formatted(it.partition(), it.offset(), it.key(), it.value())).sorted().toList();
        List<String> clients = List.of("kcat", "confluent", "franz-go", "kafka-python", "kafkajs");
        for (String client : clients) {
            String broker = cluster.topics.bootstrap.split(",")[0];
            Command read = Command.run("tests/clients/cleaned/read.sh", client, broker, "interleaved", "2", last, "1000000:0").require(0);
            Checks.equal(read.text().lines().filter(it -> it.startsWith("1000000:0 ")).sorted().toList(), expected, "what " + client + " read");
        }
        return String.join(", ", clients) + " read the same " + expected.size() + " records";
    }

    /** The marker of an abort would take an offset of that copy, even without a record. */
    static String abortWithOldProtocol(Topics here) throws Exception {
        String id = "old-protocol";
        here.create(id, 1, Map.of());
        Map<TopicPartition, Long> ends = here.ends("interleaved");
        Command.run("env", "NODE_PATH=target/clients/node/node_modules", "node", "tests/ecosystem/old-transaction.js", here.bootstrap, id, id, "interleaved")
                .require(0, "Response AddPartitionsToTxn", "the copy answers INVALID_TOPIC_EXCEPTION");
        // The id's next producer starts only when all markers are written.
        transactional(here, id, "none").close();
        Checks.eventually(() -> Checks.equal(here.written(id), 2L, "the end of the writable topic"));
        Checks.equal(here.ends("interleaved"), ends, "the ends of the copy");
        return "AddPartitionsToTxn is refused, and the abort leaves no marker in the copy";
    }

    private void refuseWriters(String topic) throws Exception {
        Map<TopicPartition, Long> ends = here.ends(topic);
        try (Producer<String, String> local = transactional(here, "local", "none"); Producer<String, String> plain = here.producer(Map.of())) {
            local.beginTransaction();
            for (Producer<String, String> producer : List.of(plain, local)) {
                String refusal = Checks.refusal(() -> producer.send(new ProducerRecord<>(topic, 0, "k", "v")).get());
                Checks.require(refusal.contains("InvalidTopic"), "a write to the copy got: " + refusal);
            }
            local.abortTransaction();
        }
        Checks.equal(here.ends(topic), ends, "the ends of the copy");
    }

    private String openTransaction() throws Exception {
        String topic = "undecided";
        there.create(topic, 2, Map.of());
        there.write(topic, 10);
        try (Mirror mirror = new Mirror(source, cluster, topic).start(); Producer<String, String> open = transactional(there, "open", "zstd")) {
            mirror.awaitCopy(topic);
            open.beginTransaction();
            Topics.send(open, there.numbered(topic, 2, 4));
            mirror.command("promote").require(1, "open transactions", "undecided/0 from offset 5", "undecided/1 from offset 5");
            mirror.command("promote", "--force", "--yes").require(0, "lacks 4 offset(s)");
            here.write(topic, 2);
            Checks.equal(here.readCommitted(topic).size(), 12, "the records of the promoted topic");
            open.abortTransaction();
        }
        return "promote names it, and after --force no reader hangs";
    }

    private String collidingProducers() throws Exception {
        String topic = "collision";
        there.create(topic, 1, Map.of());
        try (Producer<String, String> original = there.producer(Map.of()); Producer<String, String> local = here.producer(Map.of());
                Mirror mirror = new Mirror(source, cluster, topic).start()) {
            Topics.send(original, there.numbered(topic, 1, 1));
            mirror.awaitCopy(topic);
            mirror.command("promote").require(0, "promoted");
            ProducerIdAndEpoch id = identity(original, null);
            identity(local, id);
            Topics.send(local, here.numbered(topic, 1, 1));
            Checks.equal(here.read(topic).size(), 2, "the records after a second write of sequence 0");
            TopicPartition partition = new TopicPartition(topic, 0);
            var known = here.admin.describeProducers(List.of(partition)).partitionResult(partition).get().activeProducers();
            Checks.equal(known.stream().map(it -> it.producerId()).toList(), List.of(id.producerId), "the copy's producers");
            return "producer " + id.producerId + " writes sequence 0 in both clusters, and both records are stored";
        }
    }

    /** Returns the producer's id, and replaces it unless `replacement` is null. No API lets two clusters issue the same one. */
    static ProducerIdAndEpoch identity(Producer<String, String> producer, ProducerIdAndEpoch replacement) throws Exception {
        Field holder = KafkaProducer.class.getDeclaredField("transactionManager");
        holder.setAccessible(true);
        Object manager = holder.get(producer);
        Field id = manager.getClass().getDeclaredField("producerIdAndEpoch");
        id.setAccessible(true);
        Checks.eventually(() -> Checks.require(((ProducerIdAndEpoch) id.get(manager)).isValid(), "the producer has no id"));
        ProducerIdAndEpoch own = (ProducerIdAndEpoch) id.get(manager);
        id.set(manager, replacement == null ? own : replacement);
        return own;
    }

    private String cutOver() throws Exception {
        String topic = "orders";
        there.create(topic, 3, Map.of("max.message.bytes", "1150000", "message.timestamp.type", "LogAppendTime"));
        there.write(topic, 600);
        there.deleteBefore(topic, 50);
        there.consume("billing", topic, "earliest");
        Map<TopicPartition, OffsetAndMetadata> early = Topics.each(there.partitions(topic), new OffsetAndMetadata(120, Optional.of(50), "note"));
        there.admin.alterConsumerGroupOffsets("audit", early).all().get();
        try (Mirror mirror = new Mirror(source, cluster, topic).start(); Producer<String, String> large = there.producer(Map.of("max.request.size", 2_000_000))) {
            mirror.awaitCopy(topic);
            large.send(new ProducerRecord<>(topic, 0, "large", "x".repeat(1_100_000))).get();
            cluster.killLeaderUnder(topic, () -> there.write(topic, 30));
            mirror.kill();
            there.write(topic, 30);
            mirror.start();
            cluster.restartKilled();
            there.set(topic, "max.message.bytes", "1160000");
            Checks.eventually(() -> Checks.equal(here.setting(topic, "max.message.bytes"), "1160000", "a changed setting"));
            Checks.equal(here.setting(topic, "retention.ms"), "-1", "the source's default retention.ms");
            String copied = mirror.awaitCopy(topic);
            there.consume("billing", topic, "none");
            mirror.command("status").require(0, "complete");
            mirror.command("promote").require(0, "promoted");
            here.write(topic, 30);
            Checks.equal(here.consume("billing", topic, "none").size(), 30, "the records that billing read");
            Checks.equal(Mirror.describe(here.consume("audit", topic, "none")),
                    Mirror.describe(here.read(topic).stream().filter(it -> it.offset() >= 120).toList()), "what audit read");
            return copied + " after a broker and the mirror were killed; two groups resumed exactly, one from leader epoch 50";
        }
    }

    private String quotas() throws Exception {
        ClientQuotaEntity entity = new ClientQuotaEntity(Map.of(ClientQuotaEntity.CLIENT_ID, "reports"));
        there.admin.alterClientQuotas(List.of(new ClientQuotaAlteration(entity, List.of(new ClientQuotaAlteration.Op("consumer_byte_rate", 5e6))))).all().get();
        try (Mirror mirror = new Mirror(source, cluster, "interleaved").start("--access")) {
            Checks.eventually(() -> Checks.equal(here.admin.describeClientQuotas(ClientQuotaFilter.all()).entities().get(),
                    Map.of(entity, Map.of("consumer_byte_rate", 5e6)), "the quotas"));
            if (source.login().isEmpty()) {
                mirror.awaitStatus(0, "complete");
            } else {
                mirror.awaitStatus(1, "complete", "this cluster has no authorizer", "1 problem(s)");
            }
        }
        return "--access copies a quota";
    }
}
