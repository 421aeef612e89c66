"""member.py CLIENT BOOTSTRAP TOPIC: subscribes to TOPIC in the group CLIENT, and prints values until SIGTERM."""

import asyncio
import signal
import sys
import threading

SESSION_MS = 6000
HEARTBEAT_MS = 1000
client, bootstrap, topic = sys.argv[1:]
stopping = threading.Event()
settings = {
    "bootstrap_servers": bootstrap,
    "group_id": client,
    "auto_offset_reset": "earliest",
    "session_timeout_ms": SESSION_MS,
    "heartbeat_interval_ms": HEARTBEAT_MS,
}


def show(batches):
    for records in batches.values():
        for record in records:
            print(record.value.decode(), flush=True)


def confluent(more):
    from confluent_kafka import Consumer

    consumer = Consumer({"bootstrap.servers": bootstrap, "group.id": client, "auto.offset.reset": "earliest", **more})
    consumer.subscribe([topic])
    while not stopping.is_set():
        message = consumer.poll(0.2)
        if message is not None and message.error() is None:
            print(message.value().decode(), flush=True)
    consumer.close()


def kafka_python():
    from kafka import KafkaConsumer

    consumer = KafkaConsumer(topic, **settings)
    while not stopping.is_set():
        show(consumer.poll(200))
    consumer.close()


async def aiokafka():
    from aiokafka import AIOKafkaConsumer

    async with AIOKafkaConsumer(topic, **settings) as consumer:
        while not stopping.is_set():
            show(await consumer.getmany(timeout_ms=200))


signal.signal(signal.SIGTERM, lambda *_: stopping.set())
{
    "confluent": lambda: confluent({"session.timeout.ms": SESSION_MS, "heartbeat.interval.ms": HEARTBEAT_MS}),
    "confluent-848": lambda: confluent({"group.protocol": "consumer"}),
    "kafka-python": kafka_python,
    "aiokafka": lambda: asyncio.run(aiokafka()),
}[client]()
