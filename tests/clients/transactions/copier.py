"""The copiers of the Python clients; see copier.sh."""

import asyncio
import itertools
import logging
import os
import sys
import time
from pathlib import Path

SOURCE = "numbers"
PARTITIONS = 3
BATCH = 5
OPEN_SECONDS = 0.05
client, bootstrap, until = sys.argv[1:]
decisions = itertools.cycle([True, True, False])
producer_settings = {"bootstrap_servers": bootstrap, "transactional_id": client}
consumer_settings = {
    "bootstrap_servers": bootstrap,
    "group_id": client,
    "auto_offset_reset": "earliest",
    "enable_auto_commit": False,
    "isolation_level": "read_committed",
    "max_partition_fetch_bytes": 1000,
}


def transform(value):
    return {"topic": client, "value": b"%d" % (2 * int(value)), "partition": int(value) % PARTITIONS}


def committed(value):
    print(int(value), flush=True)
    if Path(until).exists():
        sys.exit()


def dotted(settings):
    return {name.replace("_", "."): value for name, value in settings.items()}


def confluent():
    from confluent_kafka import Consumer, Producer, TopicPartition

    producer = Producer(dotted(producer_settings))
    producer.init_transactions()
    consumer = Consumer({**dotted(consumer_settings), "queued.min.messages": 100, "fetch.queue.backoff.ms": 10})
    consumer.subscribe([SOURCE])
    while True:
        if not (records := [record for record in consumer.consume(BATCH, 1) if record.error() is None]):
            continue
        producer.begin_transaction()
        for record in records:
            producer.produce(**transform(record.value()))
        offsets = [TopicPartition(SOURCE, 0, records[-1].offset() + 1)]
        producer.send_offsets_to_transaction(offsets, consumer.consumer_group_metadata())
        producer.flush()
        time.sleep(OPEN_SECONDS)
        if next(decisions):
            producer.commit_transaction()
            committed(records[-1].value())
        else:
            producer.abort_transaction()
            consumer.seek(consumer.committed(offsets)[0])


def restart_if_request_dropped(record):
    """kafka-python drops a request whose coordinator refuses the connection, and then waits for the response for ever."""
    if "trying to find a node to send a transactional request" in record.getMessage():
        print("restarting:", record.getMessage(), file=sys.stderr, flush=True)
        os.execv(sys.executable, sys.orig_argv)
    return True


def kafka_python():
    from kafka import KafkaConsumer, KafkaProducer, OffsetAndMetadata, TopicPartition

    logging.getLogger("kafka.producer.sender").addFilter(restart_if_request_dropped)
    source, producer = TopicPartition(SOURCE, 0), KafkaProducer(**producer_settings)
    producer.init_transactions()
    consumer = KafkaConsumer(SOURCE, group_instance_id=client, **consumer_settings)
    while True:
        if not (records := consumer.poll(1000, BATCH).get(source)):
            continue
        producer.begin_transaction()
        for record in records:
            producer.send(**transform(record.value))
        offsets = {source: OffsetAndMetadata(records[-1].offset + 1, "", -1)}
        producer.send_offsets_to_transaction(offsets, consumer.group_metadata())
        producer.flush()
        time.sleep(OPEN_SECONDS)
        if next(decisions):
            producer.commit_transaction()
            committed(records[-1].value)
        else:
            producer.abort_transaction()
            consumer.seek(source, consumer.committed(source))


async def aiokafka():
    from aiokafka import AIOKafkaConsumer, AIOKafkaProducer, TopicPartition

    source = TopicPartition(SOURCE, 0)
    async with AIOKafkaProducer(**producer_settings) as producer, AIOKafkaConsumer(SOURCE, **consumer_settings) as consumer:
        while True:
            if not (records := (await consumer.getmany(timeout_ms=1000, max_records=BATCH)).get(source)):
                continue
            await producer.begin_transaction()
            await asyncio.gather(*[await producer.send(**transform(record.value)) for record in records])
            await producer.send_offsets_to_transaction({source: records[-1].offset + 1}, client)
            await asyncio.sleep(OPEN_SECONDS)
            if next(decisions):
                await producer.commit_transaction()
                committed(records[-1].value)
            else:
                await producer.abort_transaction()
                # aiokafka ignores the group's error in an OffsetFetch response, and then reports no offset.
                while (offset := await consumer.committed(source)) is None:
                    await asyncio.sleep(OPEN_SECONDS)
                consumer.seek(source, offset)


logging.basicConfig(format="%(asctime)s %(name)s %(message)s")
{"confluent": confluent, "kafka-python": kafka_python, "aiokafka": lambda: asyncio.run(aiokafka())}[client]()
