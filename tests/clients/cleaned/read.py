"""The Python clients of read.sh."""

import asyncio
import sys
from typing import NamedTuple

WAIT_MS = 10
client, bootstrap, topic = sys.argv[1:4]
partitions = range(int(sys.argv[4]))
last = int(sys.argv[5])


class Case(NamedTuple):
    name: str
    fetch_bytes: int
    by_time: bool
    start: int
    unread: set[int]

    @staticmethod
    def parse(name: str) -> "Case":
        size, start = name.split(":")
        return Case(name, int(size), start.startswith("@"), int(start.lstrip("@")), set(partitions))

    def show(self, partition: int, offset: int, key: bytes, value: bytes | None) -> None:
        print(self.name, partition, offset, key.decode(), "NULL" if value is None else value.decode(), flush=True)
        if offset == last:
            self.unread.discard(partition)

    def keywords(self) -> dict[str, object]:
        return {
            "bootstrap_servers": bootstrap,
            "auto_offset_reset": "none",
            "max_partition_fetch_bytes": self.fetch_bytes,
            "fetch_max_wait_ms": WAIT_MS,
        }


def confluent(case: Case) -> None:
    from confluent_kafka import Consumer, KafkaException, TopicPartition

    settings = {"bootstrap.servers": bootstrap, "group.id": "unused", "enable.auto.commit": False, "check.crcs": True}
    consumer = Consumer(settings | {"max.partition.fetch.bytes": case.fetch_bytes, "fetch.wait.max.ms": WAIT_MS})
    starts = [TopicPartition(topic, partition, case.start) for partition in partitions]
    consumer.assign(consumer.offsets_for_times(starts) if case.by_time else starts)
    while case.unread:
        message = consumer.poll()
        if message.error():
            raise KafkaException(message.error())
        case.show(message.partition(), message.offset(), message.key(), message.value())
    consumer.close()


def kafka_python(case: Case) -> None:
    from kafka import KafkaConsumer, TopicPartition

    consumer = KafkaConsumer(**case.keywords())
    starts = {TopicPartition(topic, partition): case.start for partition in partitions}
    consumer.assign(list(starts))
    if case.by_time:
        starts = {at: found.offset for at, found in consumer.offsets_for_times(starts).items()}
    for at, offset in starts.items():
        consumer.seek(at, offset)
    while case.unread:
        record = next(consumer)
        case.show(record.partition, record.offset, record.key, record.value)
    consumer.close()


async def aiokafka(case: Case) -> None:
    from aiokafka import AIOKafkaConsumer, TopicPartition

    async with AIOKafkaConsumer(**case.keywords()) as consumer:
        starts = {TopicPartition(topic, partition): case.start for partition in partitions}
        consumer.assign(list(starts))
        if case.by_time:
            starts = {at: found.offset for at, found in (await consumer.offsets_for_times(starts)).items()}
        for at, offset in starts.items():
            consumer.seek(at, offset)
        while case.unread:
            record = await consumer.getone()
            case.show(record.partition, record.offset, record.key, record.value)


READERS = {"confluent": confluent, "kafka-python": kafka_python, "aiokafka": lambda case: asyncio.run(aiokafka(case))}
for argument in sys.argv[6:]:
    READERS[client](Case.parse(argument))
