"""Runs kafka-python against brokers; see suite.py."""

import re
import time

from kafka import KafkaConsumer, KafkaProducer, TopicPartition
from kafka.admin import ConfigResource, KafkaAdminClient, OffsetSpec
from kafka.errors import KafkaTimeoutError

import security
import suite
from suite import Found, Record

SECONDS = 100


class KafkaPython(suite.Client):
    name = "kafka-python"
    null_headers = False

    def __init__(self, bootstrap):
        super().__init__(bootstrap)
        self.common = {"bootstrap_servers": bootstrap.split(","), **security.keywords()}
        self.admin = KafkaAdminClient(**self.common)
        self.consumer = KafkaConsumer(**self.common, auto_offset_reset="none", group_id=None)
        self.producers = {}

    def code(self, error):
        return getattr(error, "errno", None)

    def create(self, topic, partitions=1, replicas=1, **configs):
        configs = {name.replace("_", "."): str(value) for name, value in configs.items()}
        self.admin.create_topics({topic: {"num_partitions": partitions, "replication_factor": replicas, "configs": configs}})

    def delete(self, topic):
        self.admin.delete_topics([topic])

    def topics(self):
        return {topic["name"]: len(topic["partitions"]) for topic in self.admin.describe_topics()}

    def brokers(self):
        cluster = self.admin.describe_cluster()
        return [broker["broker_id"] for broker in cluster["brokers"]], cluster["controller_id"]

    def settings(self, topic):
        if topic not in self.admin.list_topics():
            raise suite.Missing("describe_configs passes over errors")
        [entries] = self.admin.describe_configs([ConfigResource("topic", topic)], config_filter="all")["topic"].values()
        return {name: (entry["value"], entry["config_source"] == "DYNAMIC_TOPIC_CONFIG") for name, entry in entries.items()}

    def alter(self, topic, changes):
        changes = {name: ("DELETE" if value is None else "SET", value) for name, value in changes.items()}
        answer = self.admin.alter_configs([ConfigResource("topic", topic, changes)], raise_on_unknown=False)["topic"][topic]
        if answer != "OK":
            raise Refused(answer)

    def grow(self, topic, partitions):
        self.admin.create_partitions({topic: partitions})

    def cut(self, topic, partition, offset):
        [answer] = self.admin.delete_records({TopicPartition(topic, partition): offset}).values()
        return answer["low_watermark"]

    def write(self, topic, partition, records, codec="none", idempotent=True, acks="all"):
        producer = self.producer(codec, idempotent, acks)
        futures = [
            producer.send(topic, record.value, record.key, record.headers, partition, record.time) for record in records
        ]
        producer.flush(SECONDS)
        return [future.get(SECONDS).offset for future in futures]

    def producer(self, codec="none", idempotent=True, acks="all"):
        kind = codec, idempotent, acks
        if kind not in self.producers:
            self.producers[kind] = KafkaProducer(
                **self.common,
                compression_type=None if codec == "none" else codec,
                enable_idempotence=idempotent,
                acks=acks,
                max_request_size=8 << 20,
                linger_ms=5,
            )
        return self.producers[kind]

    def read(self, topic, starts):
        partitions = {TopicPartition(topic, partition): offset for partition, offset in starts.items()}
        self.consumer.assign(partitions)
        for partition, offset in partitions.items():
            self.consumer.seek(partition, offset)
        ends = self.ends(partitions)
        found = {partition: [] for partition in starts}
        # An offset beyond the end is asked for as well, as only the broker can refuse it. Others may write on meanwhile.
        while any(partitions[at] > end or self.consumer.position(at) < end for at, end in ends.items()):
            for partition, records in self.consumer.poll(1000).items():
                found[partition.partition] += map(as_found, records)
        return found

    def ends(self, partitions):
        """Refreshes the metadata between tries; see follow. The time limit of the check ends it."""
        while True:
            try:
                return self.consumer.end_offsets(partitions, timeout_ms=5000)
            except KafkaTimeoutError:
                self.consumer.topics()

    def follow(self, topic, starts):
        """Without asking for the ends: when a leader has changed, it asks the old one for 30 s and never who leads (3.0.12)."""
        partitions = {TopicPartition(topic, partition): offset for partition, offset in starts.items()}
        self.consumer.assign(partitions)
        for partition, offset in partitions.items():
            self.consumer.seek(partition, offset)
        return {at.partition: [as_found(one) for one in records] for at, records in self.consumer.poll(1000).items()}

    def offset(self, topic, partition, which):
        specs = {"earliest": OffsetSpec.EARLIEST, "latest": OffsetSpec.LATEST, "max": OffsetSpec.MAX_TIMESTAMP}
        partition = TopicPartition(topic, partition)
        offset = self.admin.list_partition_offsets({partition: specs.get(which, which)})[partition].offset
        return None if offset < 0 else offset

    def sender(self, topic):
        return Sender(self.producer(), topic)


class Refused(Exception):
    """An error of the protocol that came as text."""

    def __init__(self, text):
        super().__init__(text)
        self.errno = int(re.search(r"\d+", text)[0])


class Sender:
    def __init__(self, producer, topic):
        self.producer = producer
        self.topic = topic

    def send(self, partition, value, done):
        future = self.producer.send(self.topic, value, partition=partition)
        future.add_callback(lambda answer: done(None, answer.offset))
        future.add_errback(lambda error: done(error, None))

    def wait(self):
        time.sleep(0.05)

    def close(self):
        self.producer.flush(60)


def as_found(message):
    record = Record(message.key, message.value, list(message.headers), message.timestamp)
    return Found(message.offset, record, message.timestamp_type == 1)


suite.main(KafkaPython)
