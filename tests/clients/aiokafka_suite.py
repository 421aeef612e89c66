"""Runs aiokafka against brokers; see suite.py."""

import asyncio
import threading
import time

from aiokafka import AIOKafkaConsumer, AIOKafkaProducer, TopicPartition
from aiokafka.admin import AIOKafkaAdminClient, NewPartitions, NewTopic, RecordsToDelete
from aiokafka.admin.config_resource import ConfigResource
from aiokafka.errors import for_code

import security
import suite
from suite import Found, Record


class AioKafka(suite.Client):
    name = "aiokafka"
    null_headers = False

    def __init__(self, bootstrap):
        super().__init__(bootstrap)
        self.loop = asyncio.new_event_loop()
        self.producers = {}
        self.wait(self.start())

    async def start(self):
        common = {"bootstrap_servers": self.bootstrap, **security.keywords()}
        self.admin = AIOKafkaAdminClient(**common)
        await self.admin.start()
        # Questions about offsets wait behind the fetch on the same connection.
        self.consumer = AIOKafkaConsumer(**common, auto_offset_reset="none", group_id=None, fetch_max_wait_ms=50)
        await self.consumer.start()

    def wait(self, work):
        """The suites know nothing of coroutines."""
        return self.loop.run_until_complete(work)

    def code(self, error):
        return getattr(error, "errno", None)

    def create(self, topic, partitions=1, replicas=1, **configs):
        configs = {name.replace("_", "."): str(value) for name, value in configs.items()}
        answer = self.wait(self.admin.create_topics([NewTopic(topic, partitions, replicas, topic_configs=configs)]))
        check(answer.topic_errors[0][1])

    def delete(self, topic):
        check(self.wait(self.admin.delete_topics([topic])).topic_error_codes[0][1])

    def topics(self):
        return {topic["topic"]: len(topic["partitions"]) for topic in self.wait(self.admin.describe_topics())}

    def brokers(self):
        cluster = self.wait(self.admin.describe_cluster())
        return [broker["node_id"] for broker in cluster["brokers"]], cluster["controller_id"]

    def settings(self, topic):
        [answer] = self.wait(self.admin.describe_configs([ConfigResource("topic", topic)]))
        [(code, _message, _kind, _name, entries)] = answer.resources
        check(code)
        # Of each: name, value, read-only, source (1: set for this topic), ...
        return {entry[0]: (entry[1], entry[3] == 1) for entry in entries}

    def alter(self, topic, changes):
        raise suite.Missing("it has only AlterConfigs, which Kafka replaced by IncrementalAlterConfigs")

    def grow(self, topic, partitions):
        self.wait(self.admin.create_partitions({topic: NewPartitions(partitions)}))

    def cut(self, topic, partition, offset):
        [start] = self.wait(self.admin.delete_records({TopicPartition(topic, partition): RecordsToDelete(offset)})).values()
        return start

    def write(self, topic, partition, records, codec="none", idempotent=True, acks="all"):
        async def write():
            producer = await self.producer(codec, idempotent, acks)
            answers = [
                await producer.send(topic, record.value, record.key, partition, record.time, record.headers)
                for record in records
            ]
            return [answer and answer.offset for answer in await asyncio.gather(*answers)]

        return self.wait(write())

    def sender(self, topic):
        return Sender(self.bootstrap, topic)

    async def producer(self, codec, idempotent, acks):
        kind = codec, idempotent, acks
        if kind not in self.producers:
            self.producers[kind] = AIOKafkaProducer(
                bootstrap_servers=self.bootstrap,
                compression_type=None if codec == "none" else codec,
                enable_idempotence=idempotent,
                acks=acks,
                max_request_size=8 << 20,
                linger_ms=5,
                **security.keywords(),
            )
            await self.producers[kind].start()
        return self.producers[kind]

    def read(self, topic, starts):
        return self.wait(self.read_all(topic, starts))

    def follow(self, topic, starts):
        """Without asking for the ends: a leader that was frozen may report one below the start, which read waits to see refused."""

        async def poll():
            self.seek(topic, starts)
            return await self.consumer.getmany(timeout_ms=1000)

        return {at.partition: [as_found(one) for one in records] for at, records in self.wait(poll()).items()}

    def seek(self, topic, starts):
        partitions = {TopicPartition(topic, partition): offset for partition, offset in starts.items()}
        self.consumer.assign(list(partitions))
        for partition, offset in partitions.items():
            self.consumer.seek(partition, offset)
        return partitions

    async def read_all(self, topic, starts):
        partitions = self.seek(topic, starts)
        ends = await self.consumer.end_offsets(partitions)
        found = {partition: [] for partition in starts}
        # An offset beyond the end is asked for as well, as only the broker can refuse it. Others may write on meanwhile.
        while any([partitions[at] > end or await self.consumer.position(at) < end for at, end in ends.items()]):
            for partition, records in (await self.consumer.getmany(timeout_ms=1000)).items():
                found[partition.partition] += map(as_found, records)
        return found

    def offset(self, topic, partition, which):
        if which == "max":
            raise suite.Missing("it does not know that question")
        partition = TopicPartition(topic, partition)
        return self.wait(self.find(partition, which))

    async def find(self, partition, which):
        if which == "earliest":
            return (await self.consumer.beginning_offsets([partition]))[partition]
        if which == "latest":
            return (await self.consumer.end_offsets([partition]))[partition]
        answer = (await self.consumer.offsets_for_times({partition: which}))[partition]
        return answer and answer.offset


class Sender:
    """Writes in a thread of its own, as aiokafka does so only while somebody waits for it."""

    def __init__(self, bootstrap, topic):
        self.topic = topic
        self.loop = asyncio.new_event_loop()
        self.values = asyncio.Queue()
        threading.Thread(target=self.loop.run_forever, daemon=True).start()
        self.writing = asyncio.run_coroutine_threadsafe(self.write(bootstrap), self.loop)

    async def write(self, bootstrap):
        # Its batches expire with this timeout, whatever they wait for.
        options = {"enable_idempotence": True, "acks": "all", "linger_ms": 5, "request_timeout_ms": 300_000}
        async with AIOKafkaProducer(bootstrap_servers=bootstrap, **options, **security.keywords()) as producer:
            # One after the other: of two that wait for room, the second may come first.
            while message := await self.values.get():
                partition, value, done = message
                answer = await producer.send(self.topic, value, partition=partition)
                answer.add_done_callback(lambda answer, done=done: report(answer, done))
            await producer.flush()

    def send(self, partition, value, done):
        self.loop.call_soon_threadsafe(self.values.put_nowait, (partition, value, done))

    def wait(self):
        time.sleep(0.05)

    def close(self):
        self.loop.call_soon_threadsafe(self.values.put_nowait, None)
        self.writing.result()


def report(answer, done):
    error = answer.exception()
    done(error, None if error else answer.result().offset)


def check(code):
    if code:
        raise for_code(code)


def as_found(message):
    record = Record(message.key, message.value, list(message.headers), message.timestamp)
    return Found(message.offset, record, message.timestamp_type == 1)


suite.main(AioKafka)
