"""librdkafka's worker; see worker.sh."""

import os
import signal
import sys

from confluent_kafka import AcknowledgeType, KafkaException, ShareConsumer


def report(line):
    """In one write, because several workers append to the file."""
    os.write(sys.stdout.fileno(), f"{line}\n".encode())


def verdict(job, count):
    action = job.split()[0]
    if (action, count) == ("hang", 1):
        signal.pause()
    if action == "poison" or (action, count) == ("retry", 1):
        return AcknowledgeType.RELEASE
    return AcknowledgeType.REJECT if action == "reject" else AcknowledgeType.ACCEPT


def work(consumer):
    finished = []
    for record in consumer.poll(1.0):
        job, count = record.value().decode(), record.delivery_count()
        report(f"got {job} {count}")
        consumer.acknowledge(record, kind := verdict(job, count))
        if kind != AcknowledgeType.RELEASE:
            finished.append(job)
    if not any(consumer.commit_sync().values()):
        for job in finished:
            report(f"done {job}")


def main():
    consumer = ShareConsumer({"bootstrap.servers": sys.argv[1], "group.id": "share-confluent", "share.acknowledgement.mode": "explicit"})
    consumer.subscribe(["jobs"])
    while True:
        try:
            work(consumer)
        except KafkaException as error:
            if error.args[0].fatal():
                raise
            print(error, file=sys.stderr)


main()
