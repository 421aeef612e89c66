"""check.py BOOTSTRAP CLUSTER LOGS CLIENT...: runs the clients' copiers while each broker of scripts/cluster is killed in turn.

Prints a line `ok` or `not ok` for each check.
"""

import signal
import subprocess
import sys
import time
from contextlib import ExitStack, closing
from pathlib import Path

from confluent_kafka import (
    Consumer,
    KafkaError,
    KafkaException,
    Producer,
    TopicPartition,
)
from confluent_kafka.admin import AdminClient, NewTopic

bootstrap, cluster, logs, *clients = sys.argv[1:]
COMMON = {"bootstrap.servers": bootstrap, "log_level": 0}
UNTIL = Path(logs, "until")
SOURCE = "numbers"
NUMBERS = 30_000
PARTITIONS = 3
BROKERS = ["1", "2", "3"]
TIMEOUT = 120


def wait_for(condition, otherwise):
    deadline = time.monotonic() + TIMEOUT
    while not condition():
        assert time.monotonic() < deadline, f"{otherwise} after {TIMEOUT} s"
        time.sleep(0.1)


def check(name, function):
    try:
        print(f"ok {name}: {function()}", flush=True)
    except (AssertionError, KafkaException) as error:
        print(f"not ok {name}: {error}", flush=True)


def transactional(name):
    producer = Producer({**COMMON, "transactional.id": name, "batch.num.messages": 50})
    producer.init_transactions(TIMEOUT)
    return producer


def begin(producer, topic, numbers):
    producer.begin_transaction()
    for number in numbers:
        producer.produce(topic, str(number), partition=0)
    assert producer.flush(TIMEOUT) == 0, f"cannot write to {topic}"


def read(topic, isolation):
    """The numbers in each partition."""
    settings = {"group.id": "check", "enable.auto.commit": False, "enable.partition.eof": True, "fetch.wait.max.ms": 10}
    numbers, ended = [[] for _ in range(PARTITIONS)], set()
    with closing(Consumer({**COMMON, **settings, "isolation.level": isolation})) as consumer:
        consumer.assign([TopicPartition(topic, index, 0) for index in range(PARTITIONS)])
        while len(ended) < PARTITIONS:
            record = consumer.poll(TIMEOUT)
            assert record is not None, f"cannot read {topic}"
            if record.error() is None:
                numbers[record.partition()].append(int(record.value()))
            elif record.error().code() == KafkaError._PARTITION_EOF:
                ended.add(record.partition())
    return numbers


class Copier:
    def __init__(self, name):
        self.name = name
        self.output, self.log = Path(logs, f"{name}.out"), Path(logs, f"{name}.log")
        self.failure = None
        with self.output.open("w") as output, self.log.open("w") as log:
            self.process = subprocess.Popen([Path(__file__).with_name("copier.sh"), name, bootstrap, UNTIL], stdout=output, stderr=log)

    def close(self):
        self.process.kill()
        self.process.wait()

    def commits(self):
        return self.output.read_text().split()

    def log_tail(self):
        """For CI, which keeps no logs."""
        return " | ".join(line.strip() for line in self.log.read_text().splitlines()[-14:])[-900:]

    def has_ended(self):
        return self.process.poll() is not None

    def await_commits(self, count, when):
        """Keeps a failure for `verify`, so that the other copiers go on."""
        try:
            wait_for(lambda: self.has_ended() or len(self.commits()) >= count, f"no progress {when}")
            assert not self.has_ended(), f"it ended {when}"
        except AssertionError as error:
            self.failure = self.failure or error
            self.close()

    def verify(self):
        assert not self.failure, f"{self.failure}; {self.log} ends with: {self.log_tail()}"
        wait_for(self.has_ended, "no last commit")
        assert self.process.returncode == 0, f"it ended with status {self.process.returncode}; see {self.log}"
        # A successor starts only once the last markers are written.
        transactional(self.name)
        count = int(self.commits()[-1]) + 1
        for index, found in enumerate(read(self.name, "read_committed")):
            expected = [2 * number for number in range(index, count, PARTITIONS)]
            assert found == expected, f"partition {index} should step by {2 * PARTITIONS} up to {expected[-1]}, but has {found}"
        aborted = sum(map(len, read(self.name, "read_uncommitted"))) - count
        assert aborted > 0, "no record was aborted"
        return f"{count} records in {len(self.commits())} commits, {aborted} aborted"


def create_topics():
    admin = AdminClient(COMMON)
    topics = [NewTopic(name, PARTITIONS, len(BROKERS)) for name in [*clients, "fenced"]]
    for created in admin.create_topics([NewTopic(SOURCE, 1, len(BROKERS)), *topics]).values():
        created.result()


def fill_source():
    """With aborted records where every copier passes."""
    producer = transactional(SOURCE)
    for numbers in range(7), range(7, 23), range(23, NUMBERS):
        begin(producer, SOURCE, [-1])
        producer.abort_transaction(TIMEOUT)
        begin(producer, SOURCE, numbers)
        producer.commit_transaction(TIMEOUT)


def await_progress(copiers, when):
    """Three more commits of each copier, which have an abort among them."""
    for copier, count in [(copier, len(copier.commits()) + 3) for copier in copiers]:
        copier.await_commits(count, when)


def all_in_sync():
    topics = AdminClient(COMMON).list_topics(timeout=TIMEOUT).topics.values()
    return all(len(partition.isrs) == len(BROKERS) for topic in topics for partition in topic.partitions.values())


def control(command, broker):
    subprocess.run(["scripts/cluster", "--dir", cluster, command, broker], check=True, stdout=sys.stderr)


def kill_brokers(copiers):
    for broker in BROKERS:
        await_progress(copiers, f"before broker {broker} was killed")
        control("kill", broker)
        await_progress(copiers, f"while broker {broker} was down")
        control("resume", broker)
        wait_for(all_in_sync, f"broker {broker} is not in sync")
    return "each broker was killed, and is in sync again"


def fencing():
    producer = transactional("fenced")
    begin(producer, "fenced", [1])
    successor = transactional("fenced")
    try:
        producer.commit_transaction(TIMEOUT)
        raise AssertionError("the fenced producer committed")
    except KafkaException as error:
        assert error.args[0].code() == KafkaError._FENCED, error
    begin(successor, "fenced", [2])
    successor.commit_transaction(TIMEOUT)
    wait_for(lambda: read("fenced", "read_committed")[0] == [2], "the successor's record is not the only committed one")
    assert read("fenced", "read_uncommitted")[0] == [1, 2], "the aborted record is missing"
    return "a successor fences the producer and aborts its transaction"


def main():
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    create_topics()
    fill_source()
    with ExitStack() as stack:
        copiers = [stack.enter_context(closing(Copier(name))) for name in clients]
        check("cluster/kills", lambda: kill_brokers(copiers))
        UNTIL.touch()
        for copier in copiers:
            check(f"{copier.name}/exactly-once", copier.verify)
    check("confluent/fenced", fencing)


main()
