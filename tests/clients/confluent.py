"""Runs confluent-kafka, which is librdkafka, against brokers; see suite.py."""

from confluent_kafka import TIMESTAMP_LOG_APPEND_TIME, Consumer, KafkaError, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource, ConfigSource
from confluent_kafka.admin import NewPartitions, NewTopic, OffsetSpec

import security
import suite
from suite import Found, Record

SECONDS = 100


class Confluent(suite.Client):
    name = "confluent"

    def __init__(self, bootstrap):
        super().__init__(bootstrap)
        self.common = {"bootstrap.servers": bootstrap, "log_level": 0, **security.librdkafka()}
        self.admin = AdminClient(self.common)
        self.producers = {}
        self.consumer = Consumer(
            self.common
            | {
                "group.id": "unused",  # it insists on one
                "enable.auto.commit": False,
                "enable.partition.eof": True,
                "auto.offset.reset": "error",
                "fetch.wait.max.ms": 50,  # how long the end of a partition takes to show
            }
        )

    def code(self, error):
        if isinstance(error, KafkaException):
            error = error.args[0]
        if not isinstance(error, KafkaError):
            return None
        if error.code() == KafkaError._AUTO_OFFSET_RESET and "Offset out of range" in error.str():
            return suite.OFFSET_OUT_OF_RANGE
        return error.code()

    def create(self, topic, partitions=1, replicas=1, **configs):
        configs = {name.replace("_", "."): str(value) for name, value in configs.items()}
        one(self.admin.create_topics([NewTopic(topic, partitions, replicas, config=configs)]))

    def delete(self, topic):
        one(self.admin.delete_topics([topic]))

    def topics(self):
        return {name: len(topic.partitions) for name, topic in self.admin.list_topics(timeout=SECONDS).topics.items()}

    def brokers(self):
        cluster = self.admin.describe_cluster().result(SECONDS)
        return [node.id for node in cluster.nodes], cluster.controller.id

    def settings(self, topic):
        entries = one(self.admin.describe_configs([ConfigResource("topic", topic)]))
        set_here = ConfigSource.DYNAMIC_TOPIC_CONFIG.value
        return {name: (entry.value, entry.source == set_here) for name, entry in entries.items()}

    def alter(self, topic, changes):
        entries = [
            ConfigEntry(name, value, incremental_operation=AlterConfigOpType.DELETE if value is None else AlterConfigOpType.SET)
            for name, value in changes.items()
        ]
        one(self.admin.incremental_alter_configs([ConfigResource("topic", topic, incremental_configs=entries)]))

    def grow(self, topic, partitions):
        one(self.admin.create_partitions([NewPartitions(topic, partitions)]))

    def cut(self, topic, partition, offset):
        return one(self.admin.delete_records([TopicPartition(topic, partition, offset)])).low_watermark

    def write(self, topic, partition, records, codec="none", idempotent=True, acks="all"):
        try:
            return send_all(self.producer(codec, idempotent, acks), topic, partition, records)
        except KafkaException:
            self.producers.clear()  # one with a fatal error fails for ever
            raise

    def producer(self, codec="none", idempotent=True, acks="all"):
        """One for each kind: an idempotent one takes half a second to begin."""
        settings = {"compression.type": codec, "enable.idempotence": idempotent, "acks": acks, "message.max.bytes": 8 << 20}
        kind = tuple(settings.values())
        if kind not in self.producers:
            self.producers[kind] = Producer(self.common | settings)
        return self.producers[kind]

    def read(self, topic, starts):
        self.consumer.assign([TopicPartition(topic, partition, offset) for partition, offset in starts.items()])
        found = {partition: [] for partition in starts}
        unread = set(starts)
        while unread:
            message = self.consumer.poll(1)
            if message is None:
                continue
            error = message.error()
            if error is None:
                found[message.partition()].append(as_found(message))
            elif error.code() == KafkaError._PARTITION_EOF:
                unread.discard(message.partition())
            else:
                raise KafkaException(error)
        return found

    def offset(self, topic, partition, which):
        specs = {"earliest": OffsetSpec.earliest, "latest": OffsetSpec.latest, "max": OffsetSpec.max_timestamp}
        spec = specs[which]() if which in specs else OffsetSpec.for_timestamp(which)
        offset = one(self.admin.list_offsets({TopicPartition(topic, partition): spec})).offset
        return None if offset < 0 else offset

    def sender(self, topic):
        return Sender(self.producer(), topic)


class Sender:
    def __init__(self, producer, topic):
        self.producer = producer
        self.topic = topic

    def send(self, partition, value, done):
        self.producer.produce(
            self.topic, value, partition=partition, on_delivery=lambda error, message: done(error, message.offset())
        )
        self.producer.poll(0)

    def wait(self):
        self.producer.poll(0.1)

    def close(self):
        self.producer.flush(60)


def send_all(producer, topic, partition, records):
    """Writes records as one batch, if it can, and returns their offsets."""
    done = []
    for record in records:
        producer.produce(
            topic,
            record.value,
            record.key,
            partition,
            timestamp=record.time,
            headers=record.headers,
            on_delivery=lambda error, message: done.append((error, message.offset())),
        )
    producer.flush(SECONDS)
    suite.equal(len(done), len(records), "the number of answers")
    for error, _ in done:
        if error:
            raise KafkaException(error)
    return [offset for _, offset in done]


def one(futures):
    """The result of a call about one thing."""
    [future] = futures.values()
    return future.result(SECONDS)


def as_found(message):
    kind, time = message.timestamp()
    record = Record(message.key(), message.value(), message.headers() or [], time)
    return Found(message.offset(), record, kind == TIMESTAMP_LOG_APPEND_TIME)


suite.main(Confluent)
