"""check.py RINGFENCE BOOTSTRAP CLUSTER LOGS [TRIAL]...: no response that differs from Kafka's stalls Java, franz-go or librdkafka.

BOOTSTRAP and CLUSTER are those of `scripts/cluster up 3 --racks`; the other trials start `ringfence dev`.
Prints a line `ok` or `not ok` for each trial.
"""

import json
import subprocess
import sys
import time
from contextlib import ExitStack, contextmanager

from probes import PROBES, Clients, native, run

ringfence, racked_bootstrap, racked_cluster, logs, *chosen = sys.argv[1:]
# Debian's binding has neither DeleteRecords nor reassignments.
ADMINS = ["java", "franz-go"]
# A few of these fill the smallest budget.
LONG_NAME = "x" * 16_000


@contextmanager
def dev(*settings, brokers=1):
    """Yields the clients, and a function that runs `ringfence` against their brokers."""
    options = [f"--set={setting}" for setting in settings]
    with ExitStack() as stack:
        command = [ringfence, "dev", "--json", "--stop-on-eof", f"--brokers={brokers}", *options]
        process = stack.enter_context(subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE))
        stack.callback(process.stdin.close)
        ready = json.loads(process.stdout.readline())
        clients = Clients(stack, ",".join(broker["kafka"] for broker in ready["brokers"]), logs)
        yield clients, lambda line: run(ringfence, *line.split(), "--bootstrap", ready["native"])


def forgotten_producer():
    with dev("producer.id.expiration.ms=1000") as (clients, _):
        clients.do("create @ 1", "producer", "send @ 10", "send @ 10")
        time.sleep(8)
        clients.do("send @ 10", "send @ 10")
    return clients


def full_disk():
    with dev() as (clients, cli):
        clients.do("create @ 1", "producer")
        cli("fault scenario disk-full")
        clients.start("send @ 10")
        time.sleep(3)
        cli("fault clear")
        clients.finish()
    return clients


def failure_after_append():
    with dev(brokers=3) as (clients, cli):
        clients.do("create t 1", names=["java"])
        clients.do("producer", "send t 10")
        for broker in 1, 2, 3:
            cli(f"fault scenario disk-failure --broker {broker}")
            clients.do("send t 10")
            cli("fault clear")
    return clients


def too_many_producers():
    with dev("max.producers.per.partition=1", "producer.id.expiration.ms=3000") as (clients, _):
        clients.do("create @ 1", "producer", "send @ 10", "producer")
        clients.do("send @ 10", expect=("ok", "error"))
    return clients


def budgets():
    with dev("transaction.memory.bytes=65536", "group.memory.bytes=65536", "topic.memory.bytes=4194304") as (clients, _):
        clients.do("create @ 1", "producer", "send @ 10")
        clients.fail("create @-large 1000")
        clients.do(f"producer @{LONG_NAME} 60000", f"consumer @ @{LONG_NAME}", "read", expect=("ok", "error"))
        clients.fail(f"producer @{LONG_NAME}2 60000")
        clients.do(f"consumer @ @{LONG_NAME}2")
        clients.fail("read")
    return clients


def refusals():
    with dev() as (clients, cli):
        clients.fail("create @ 1 min.insync.replicas=0")
        clients.do("create @ 1 flush.messages=1 segment.bytes=65536", "producer", "send @ 10")
        cli(f"fault scenario fail-requests --api DeleteTopics --error TOPIC_AUTHORIZATION_FAILED --count {len(PROBES)}")
        clients.fail("delete missing")
        cli(f"fault scenario fail-requests --error INVALID_RECORD --count {len(PROBES)}")
        clients.fail("send @ 10")
        clients.do("send @ 10")
    return clients


def whole_batches():
    with dev() as (clients, _):
        clients.do("producer", "send @ 200000", "send @ 10", "send @ 200000", "consumer @ @", "read", "read", "read")
    return clients


def brokers_down():
    with dev(brokers=3) as (clients, cli):
        clients.do("create @ 1", "producer", "send @ 10", "consumer @ @", "read")
        for broker in 1, 2, 3:
            cli(f"fault scenario power-cut --when now --broker {broker}")
            clients.do("send @ 10", "read")
            clients.do(f"create @-{broker} 1", expect=("ok", "error"))
            clients.fail(f"reassign @ {broker}", names=ADMINS)
            clients.do("delete-records @", names=ADMINS)
            cli("fault clear")
    return clients


def fenced_transactions():
    with dev() as (clients, _):
        clients.do("create @ 1", "producer @ 60000", "begin", "send @ 10", "producer @ 60000", "begin", "send @ 10", "commit", "previous")
        clients.fail("commit")
        clients.do("producer @ 1000", "begin", "send @ 10")
        time.sleep(3)
        clients.fail("commit")
        clients.do("producer @ 60000", "begin", "send @ 10", "abort", "begin", "send @ 10", "commit", "consumer @ @", "read", "read")
    return clients


def follower_refuses():
    """Leadership leaves each broker in turn, so that clients with stale metadata meet followers inside and outside their rack."""
    brokers = native(racked_bootstrap)
    with ExitStack() as stack:
        clients = Clients(stack, racked_bootstrap, logs)
        clients.do("create @ 1", "producer", "send @ 10")
        for rack in "", " rack1":
            clients.do(f"create @{rack.strip()}-t 1", f"consumer @{rack.strip()}-t @{rack.strip()}{rack}")
            for broker in "123":
                run(ringfence, "cluster", "drain", broker, "--bootstrap", brokers)
                clients.do(*[f"send @{rack.strip()}-t 10", "read"] * 2)
                run(ringfence, "cluster", "drain", broker, "--cancel", "--bootstrap", brokers)
        run(ringfence, "cluster", "drain", "1", "--bootstrap", brokers)
        clients.do(*["send @rack1-t 10", "read"] * 2)
        run("scripts/cluster", "--dir", racked_cluster, "kill", "1")
        clients.do("send @rack1-t 10", "read")
    return clients


TRIALS = [forgotten_producer, full_disk, failure_after_append, too_many_producers, budgets, refusals, whole_batches, brokers_down,
          fenced_transactions, follower_refuses]

for trial in TRIALS:
    name = trial.__name__.replace("_", "-")
    if chosen and name not in chosen:
        continue
    try:
        seconds, where = trial().longest
        print(f"ok {name}: the longest wait is {seconds:.1f} s, of {where[:60]}", flush=True)
    except (AssertionError, subprocess.CalledProcessError) as error:
        print(f"not ok {name}: {str(error).replace(LONG_NAME, '...')}", flush=True)
