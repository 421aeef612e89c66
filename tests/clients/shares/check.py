"""check.py RINGFENCE BOOTSTRAP CLUSTER LOGS CLIENT...: each client's workers drain a queue while one of them and each broker is killed.

Prints a line `ok` or `not ok` for each check. RINGFENCE_BOOTSTRAP has the native addresses.
"""

import itertools
import json
import signal
import subprocess
import sys
import time
from contextlib import ExitStack, closing
from pathlib import Path

from confluent_kafka import Producer
from confluent_kafka.admin import (
    AdminClient,
    AlterConfigOpType,
    ConfigEntry,
    ConfigResource,
)

program, bootstrap, cluster, logs, *clients = sys.argv[1:]
COMMON = {"bootstrap.servers": bootstrap, "log_level": 0}
PARTITIONS = 3
TIMEOUT = 120
SETTINGS = {
    "share.auto.offset.reset": "earliest",
    "share.isolation.level": "read_committed",
    "share.record.lock.duration.ms": "15000",
    "share.session.timeout.ms": "10000",
    "share.heartbeat.interval.ms": "1000",
}
numbers = itertools.count()
produced = set()


def ringfence(*arguments):
    return subprocess.run([program, *arguments], check=True, stdout=subprocess.PIPE).stdout


def produce(producer, *actions):
    jobs = []
    for action, number in zip(actions, numbers):
        jobs.append(f"{action} {number}")
        producer.produce("jobs", jobs[-1], partition=number % PARTITIONS)
    assert producer.flush(TIMEOUT) == 0, "cannot produce"
    produced.update(jobs)
    return jobs


class Group:
    """Its workers append to one file, which orders their lines."""

    def __init__(self, client):
        self.client, self.name, self.workers = client, f"share-{client}", []
        self.output, self.log = Path(logs, f"{client}.out"), Path(logs, f"{client}.log")
        entries = [ConfigEntry(*setting, incremental_operation=AlterConfigOpType.SET) for setting in SETTINGS.items()]
        admin, resource = AdminClient(COMMON), ConfigResource("group", self.name, incremental_configs=entries)
        for result in admin.incremental_alter_configs([resource]).values():
            result.result()
        self.add_worker()

    def add_worker(self):
        with self.output.open("a") as output, self.log.open("a") as log:
            self.workers.append(subprocess.Popen([Path(__file__).with_name("worker.sh"), self.client, bootstrap], stdout=output, stderr=log))

    def close(self):
        for worker in self.workers:
            worker.kill()
            worker.wait()

    def lines(self):
        return [(kind, f"{action} {number}", *rest) for kind, action, number, *rest in map(str.split, self.output.read_text().split("\n")[:-1])]

    def jobs(self, kind):
        return {line[1] for line in self.lines() if line[0] == kind}

    def counts(self, job):
        return [int(line[2]) for line in self.lines() if line[:2] == ("got", job)]

    def totals(self, *fields):
        rows = json.loads(ringfence("groups", "describe", self.name, "--json"))["partitions"]
        return [sum(1 if row[field] is None else row[field] for row in rows) for field in fields]

    def repeats_nothing_confirmed(self):
        done = set()
        for kind, job, *_ in self.lines():
            if kind == "done":
                done.add(job)
            elif job in done:
                return False
        return True


def expect(groups, name, holds, meanwhile=lambda: None):
    """A group that fails takes no further part."""
    for group in list(groups):
        start = time.monotonic()
        while not (is_ok := holds(group)) and time.monotonic() < start + TIMEOUT:
            meanwhile()
            time.sleep(0.1)
        if is_ok:
            print(f"ok {group.client}/{name} ({time.monotonic() - start:.0f} s)", flush=True)
        else:
            print(f"not ok {group.client}/{name}: {group.lines()[-9:]} {group.log.read_text()[-600:]!r}", flush=True)
            groups.remove(group)


def transact():
    """Each partition ends with an abort marker. Returns the committed jobs."""
    producer = Producer({**COMMON, "transactional.id": "jobs"})
    producer.init_transactions(TIMEOUT)
    producer.begin_transaction()
    committed = produce(producer, *["accept"] * PARTITIONS)
    producer.commit_transaction(TIMEOUT)
    producer.begin_transaction()
    produced.difference_update(produce(producer, *["accept"] * PARTITIONS))
    producer.abort_transaction(TIMEOUT)
    return set(committed)


def acknowledge(groups, producer):
    *finished, poison = produce(producer, "accept", "reject", "retry", "poison")
    expect(groups, "accept, reject and release", lambda group: group.jobs("done") == set(finished))
    expect(groups, "delivery limit", lambda group: group.counts(poison) == [1, 2, 3, 4, 5])
    # Alone: Java 4.4 loses a renewal in a commit that goes to several brokers, unless that response is the last.
    [slow] = produce(producer, "slow")
    expect([group for group in groups if group.client != "confluent"], "renew", lambda group: slow in group.jobs("done"))
    committed = transact()
    expect(groups, "transactions", lambda group: committed <= group.jobs("done"))
    # A marker that a client does not acknowledge would be locked, and then redelivered.
    expect(groups, "counts", lambda group: group.totals("lag", "in_flight", "redelivered", "reached_delivery_limit") == [0, 0, 5, 1])


def lose_workers(groups, producer):
    for way, name in [(signal.SIGKILL, "a dead worker's lock is released"), (signal.SIGSTOP, "a stopped worker's lock expires")]:
        [job] = produce(producer, "hang")
        expect(groups, "a worker hangs", lambda group, job=job: group.counts(job) == [1])
        for group in groups:
            group.workers[-1].send_signal(way)
            group.add_worker()
        expect(groups, name, lambda group, job=job: job in group.jobs("done"))


def kill_broker(groups, producer, broker):
    def load():
        return produce(producer, *["accept"] * 8, "retry")

    load()
    subprocess.run(["scripts/cluster", "--dir", cluster, "kill", broker], check=True, stdout=sys.stderr)
    jobs = set(load())
    expect(groups, f"work goes on without broker {broker}", lambda group: jobs <= group.jobs("got"), load)
    subprocess.run(["scripts/cluster", "--dir", cluster, "resume", broker], check=True, stdout=sys.stderr)
    ringfence("cluster", "wait", "--timeout", str(TIMEOUT))


def main():
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    ringfence("topics", "create", "jobs", "--partitions", str(PARTITIONS))
    producer = Producer({**COMMON, "enable.idempotence": True})
    with ExitStack() as stack:
        groups = [stack.enter_context(closing(Group(client))) for client in clients]
        acknowledge(groups, producer)
        lose_workers(groups, producer)
        for group in groups:
            group.add_worker()
        for broker in "123":
            kill_broker(groups, producer, broker)
        expect(groups, "the queue is drained", lambda group: group.totals("lag") == [0] and group.jobs("got") == produced)
        expect(groups, "nothing confirmed comes again", Group.repeats_nothing_confirmed)


main()
