"""The probe of Debian's librdkafka; see probes.py."""

import sys

from confluent_kafka import Consumer, KafkaException, Producer
from confluent_kafka.admin import AdminClient, NewTopic

COMMON = {"bootstrap.servers": sys.argv[1]}
producers, consumers = [], []


def producer(name=None, timeout_ms=None):
    transactional = {"transactional.id": name, "transaction.timeout.ms": timeout_ms} if name else {}
    producers.append(Producer({**COMMON, "enable.idempotence": True, **transactional}))
    if name:
        producers[-1].init_transactions(10)


def send(topic, size):
    errors = []
    producers[-1].produce(topic, b"x" * int(size), partition=0, on_delivery=lambda error, _: errors.append(error))
    while not errors:
        producers[-1].poll(0.05)
    if errors[0]:
        raise KafkaException(errors[0])


def consumer(topic, group, rack=""):
    settings = {"group.id": group, "client.rack": rack, "auto.offset.reset": "earliest", "max.partition.fetch.bytes": 1000}
    consumers.append(Consumer({**COMMON, **settings}))
    consumers[-1].subscribe([topic])


def read():
    while (record := consumers[-1].poll(0.05)) is None:
        pass
    if record.error():
        raise KafkaException(record.error())


def administer(topic, call):
    """With a new client. One that has no topics never looks for another controller, on Kafka too."""
    admin = AdminClient(COMMON)
    call(admin)[topic].result()


def create(topic, partitions, *settings):
    new = NewTopic(topic, int(partitions), -1, config=dict(setting.split("=") for setting in settings))
    administer(topic, lambda admin: admin.create_topics([new]))


COMMANDS = {
    "producer": producer,
    "previous": producers.pop,
    "send": send,
    "begin": lambda: producers[-1].begin_transaction(),
    "commit": lambda: producers[-1].commit_transaction(60),
    "abort": lambda: producers[-1].abort_transaction(60),
    "consumer": consumer,
    "read": read,
    "checkpoint": lambda: consumers[-1].commit(offsets=consumers[-1].position(consumers[-1].assignment()), asynchronous=False),
    "create": create,
    "delete": lambda topic: administer(topic, lambda admin: admin.delete_topics([topic])),
}

for line in sys.stdin:
    command, *arguments = line.split()
    try:
        COMMANDS[command](*arguments)
        print("ok", flush=True)
    except KafkaException as error:
        print("error", error, flush=True)
