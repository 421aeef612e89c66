"""operations.py RINGFENCE BOOTSTRAP CLUSTER LOGS [OPERATION]...: no routine operation fails or stalls Java, franz-go or librdkafka.

Each client commits a transaction, reads its record in a group, and commits the offset, again and again. It does so twice:
without a rack, and in the rack of the follower 2. BOOTSTRAP and CLUSTER are those of `scripts/cluster up 3 --racks`.
Prints a line `ok` or `not ok` for each operation, with the longest waits.
"""

import json
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from threading import Event

from probes import PROBES, STALL_SECONDS, Clients, native, run

ringfence, bootstrap, cluster, logs, *chosen = sys.argv[1:]
RACKS = ["", "rack2"]
TOPICS = [name + rack for name in PROBES for rack in RACKS]
BROKERS = "123"
# Long enough for the clients to meet each state, and to return to a follower.
SETTLE_SECONDS = 2


def cli(line):
    return run(ringfence, *line.split(), "--bootstrap", native(bootstrap))


def settle():
    cli("cluster wait --timeout 120")
    time.sleep(SETTLE_SECONDS)


def assign(*replicas):
    plan = Path(logs, "plan.json")
    partitions = [{"topic": topic, "partition": 0, "replicas": replicas} for topic in TOPICS]
    plan.write_text(json.dumps({"version": 1, "partitions": partitions}))
    cli(f"reassign --execute --plan {plan} --wait")
    settle()


def elect():
    cli("elect --type preferred")
    time.sleep(SETTLE_SECONDS)


def move_of_follower():
    assign(1, 3)
    assign(1, 2, 3)


def move_of_leader():
    assign(3, 2)
    assign(1, 2, 3)
    elect()


def drain():
    for broker in BROKERS:
        cli(f"cluster drain {broker}")
        time.sleep(SETTLE_SECONDS)
        cli(f"cluster drain {broker} --cancel")
        elect()


def evict(broker):
    cli(f"fault scenario slow-disk --broker {broker} --delay-ms 50")
    deadline = time.monotonic() + STALL_SECONDS
    while f"broker {broker} has a slow disk" not in cli("cluster"):
        assert time.monotonic() < deadline, f"broker {broker} is not evicted"
        time.sleep(0.2)
    time.sleep(SETTLE_SECONDS)
    cli("fault clear")
    settle()
    elect()


def rolling_restart():
    for broker in BROKERS:
        run("scripts/cluster", "--dir", cluster, "stop", broker)
        run("scripts/cluster", "--dir", cluster, "resume", broker)
        settle()
    elect()


OPERATIONS = {
    "none": lambda: time.sleep(3 * SETTLE_SECONDS),
    "move-of-follower": move_of_follower,
    "move-of-leader": move_of_leader,
    "drain": drain,
    "eviction-of-follower": lambda: evict(2),
    "eviction-of-leader": lambda: evict(1),
    "rolling-restart": rolling_restart,
}


def steps(rack):
    return {"transaction": ["begin", f"send @{rack} 10", "commit"], "read": ["read"], "commit": ["checkpoint"]}


def work(clients, rack, is_over):
    """Returns the longest wait of each kind, and whose it was."""
    longest = dict.fromkeys(steps(rack), (0, ""))
    while not is_over.is_set():
        for kind, commands in steps(rack).items():
            clients.longest = longest[kind]
            clients.do(*commands)
            longest[kind] = clients.longest
    return longest


def beside(operation, all_clients):
    is_over = Event()
    with ThreadPoolExecutor() as pool:
        workers = [pool.submit(work, clients, rack, is_over) for rack, clients in all_clients.items()]
        try:
            operation()
        finally:
            is_over.set()
    waits = [worker.result() for worker in workers]
    longest = {kind: max(it[kind] for it in waits) for kind in waits[0]}
    return ", ".join(f"{kind} {seconds:.2f} s ({where.split()[0]})" for kind, (seconds, where) in longest.items())


def main():
    for topic in TOPICS:
        cli(f"topics create {topic} --partitions 1 --replication-factor 3")
    assign(1, 2, 3)
    elect()
    with ExitStack() as stack:
        all_clients = {rack: Clients(stack, bootstrap, logs) for rack in RACKS}
        for rack, clients in all_clients.items():
            clients.do(f"producer @{rack} 60000", f"consumer @{rack} @{rack} {rack}".strip())
            for commands in steps(rack).values():
                clients.do(*commands)
        for name in chosen or OPERATIONS:
            try:
                print(f"ok {name}: {beside(OPERATIONS[name], all_clients)}", flush=True)
            except (AssertionError, subprocess.CalledProcessError) as error:
                print(f"not ok {name}: {error}", flush=True)
                # A probe that stalls takes no further commands.
                return


main()
