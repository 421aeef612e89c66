"""transactions.py BOOTSTRAP UNTIL: copies records exactly once with librdkafka, until the file UNTIL exists.

Every third transaction is aborted. Prints a line `ok` or `not ok` for each check.
"""

import sys
import time
from pathlib import Path

from confluent_kafka import (
    OFFSET_STORED,
    Consumer,
    KafkaError,
    KafkaException,
    Producer,
    TopicPartition,
)
from confluent_kafka.admin import AdminClient, NewTopic

bootstrap, until = sys.argv[1], Path(sys.argv[2])
COMMON = {"bootstrap.servers": bootstrap, "log_level": 0}
SOURCE, SINK = "transactions-source", "transactions-sink"
PARTITIONS = 3
TIMEOUT = 120


def consumer(group, **more):
    settings = {"group.id": group, "enable.auto.commit": False, "auto.offset.reset": "earliest", "fetch.wait.max.ms": 50}
    return Consumer({**COMMON, **settings, **more})


def transactional():
    producer = Producer({**COMMON, "transactional.id": "copy", "transaction.timeout.ms": TIMEOUT * 1000})
    producer.init_transactions(TIMEOUT)
    return producer


def copy(producer, reader, commits):
    """One transaction, from the committed offset on. Returns the offset that it would commit."""
    reader.assign([TopicPartition(SOURCE, 0, OFFSET_STORED)])
    records = [record for record in reader.consume(5, 1) if record.error() is None]
    if not records:
        return None
    producer.begin_transaction()
    for record in records:
        producer.produce(SINK, record.value(), partition=record.offset() % PARTITIONS)
    end = records[-1].offset() + 1
    producer.send_offsets_to_transaction([TopicPartition(SOURCE, 0, end)], reader.consumer_group_metadata(), TIMEOUT)
    producer.flush(TIMEOUT)
    (producer.commit_transaction if commits else producer.abort_transaction)(TIMEOUT)
    return end if commits else None


def read_sink(isolation):
    reader = consumer("check", **{"isolation.level": isolation, "enable.partition.eof": True})
    reader.assign([TopicPartition(SINK, index, 0) for index in range(PARTITIONS)])
    values, ended, deadline = [], set(), time.monotonic() + TIMEOUT
    while len(ended) < PARTITIONS and time.monotonic() < deadline:
        record = reader.poll(1)
        if record is not None and record.error() is None:
            values.append(int(record.value()))
        elif record is not None and record.error().code() == KafkaError._PARTITION_EOF:
            ended.add(record.partition())
    reader.close()
    return sorted(values)


def fenced(producer):
    producer.begin_transaction()
    producer.produce(SINK, b"-1", partition=0)
    producer.flush(TIMEOUT)
    transactional()
    try:
        producer.commit_transaction(TIMEOUT)
    except KafkaException as error:
        return error.args[0].fatal()
    return False


def report(name, holds, detail):
    print(f"{'ok' if holds else 'not ok'} confluent/{name}: {detail}", flush=True)


def main():
    admin = AdminClient(COMMON)
    for created in admin.create_topics([NewTopic(SOURCE, 1, 3), NewTopic(SINK, PARTITIONS, 3)]).values():
        created.result()
    source = Producer({**COMMON, "enable.idempotence": True})
    for value in range(50_000):
        source.produce(SOURCE, str(value).encode())
    source.flush(TIMEOUT)
    producer, reader, rounds, end = transactional(), consumer("copy"), 0, None
    until.with_suffix(".ready").touch()
    while not (until.exists() and end):
        rounds += 1
        try:
            end = copy(producer, reader, rounds % 3 != 0)
        except KafkaException as error:
            if not error.args[0].txn_requires_abort():
                raise
            producer.abort_transaction(TIMEOUT)
            end = None
    report("fenced", fenced(producer), "a successor fences the producer and aborts its transaction")
    committed, everything = read_sink("read_committed"), read_sink("read_uncommitted")
    report("exactly-once", committed == list(range(end)), f"{len(committed)} of {end} records in {rounds} transactions")
    report("uncommitted", len(everything) > end and everything[0] == -1, f"{len(everything)} records with the aborted ones")
    until.with_suffix(".count").write_text(f"{end}\n")


main()
