"""Three brokers on three members of the etcd in PATH: compaction, failovers, the manual's restore, and authentication."""

import json
import os
import shutil
import subprocess
import tempfile
from contextlib import ExitStack
from pathlib import Path

from brokers import Broker, Server, free_address, get, run, until

CHECKS = Path("tests/hosts/checks.sh").resolve()


class Member(Server):
    def __init__(self, work, name, peers):
        self.name, self.peer, self.directory, self.address = name, peers[name], work / name, free_address()
        self.cluster = ",".join(f"{name}={url}" for name, url in peers.items())
        flags = [f"--name={name}", f"--data-dir={self.directory}", f"--initial-cluster={self.cluster}"]
        flags += [f"--{kind}-client-urls=http://{self.address}" for kind in ("listen", "advertise")]
        flags += [f"--{kind}-peer-urls={self.peer}" for kind in ("listen", "initial-advertise")]
        super().__init__(["etcd", *flags], work / f"{name}.log")

    def ctl(self, *arguments, **options):
        return run("etcdctl", f"--endpoints={self.address}", *arguments, **options)

    def leads(self):
        status = json.loads(self.ctl("endpoint", "status", "--write-out=json"))[0]["Status"]
        return status["leader"] == status["header"]["member_id"]

    def run_manual(self, text):
        variables = {
            "MEMBER_URL": f"http://{self.address}",
            "MEMBER_DIR": str(self.directory),
            "MEMBER_NAME": self.name,
        }
        variables |= {"INITIAL_CLUSTER": self.cluster, "PEER_URL": self.peer}
        commands = f'source {CHECKS}; cd "$1"; manual operations.md "$0"'
        run("bash", "-c", commands, text, self.directory.parent, env=os.environ | variables)


def start(servers, is_ready):
    for server in servers:
        server.launch()
    for server in servers:
        server.wait_until("it is ready", lambda server=server: is_ready(server))


def start_members(members):
    start(members, lambda it: get(it.address, "/health")[0] == 200)


def start_brokers(brokers):
    start(brokers, lambda it: it.readiness()[0] == 200)


class Cluster:
    def __init__(self, work, stack):
        peers = {name: f"http://{free_address()}" for name in ("a", "b", "c")}
        self.members = [Member(work, name, peers) for name in peers]
        store = f"--metadata=etcd://{','.join(it.address for it in self.members)}"
        self.brokers = [Broker(work / f"{n}", work / f"{n}.log", f"--node-id={n}", store) for n in (1, 2, 3)]
        for server in self.members + self.brokers:
            stack.callback(server.kill)
        start_members(self.members)
        start_brokers(self.brokers)
        self.brokers[0].cli("topics", "create", "orders", "--partitions=3")
        self.written = 0

    def write(self, broker):
        lines = "".join(f"{number}\n" for number in range(self.written, self.written + 100))
        run("ringfence", "produce", "orders", "--bootstrap", broker.addresses["native"], input=lines)
        self.written += 100

    def assert_whole(self):
        self.brokers[0].cli("cluster", "wait", "--timeout=5m")
        self.write(self.brokers[0])
        numbers = self.brokers[0].cli("consume", "orders", "--from=beginning").split()
        assert sorted(map(int, numbers)) == list(range(self.written)), "records are lost or repeated"

    def fail_over(self):
        until("a controller", lambda: any(it.metric("controller_active") for it in self.brokers))
        controller = next(it for it in self.brokers if it.metric("controller_active"))
        others = [it for it in self.brokers if it is not controller]
        controller.kill()
        until("another controller", lambda: any(it.metric("controller_active") for it in others))
        self.write(others[0])
        controller.start()
        self.assert_whole()


def the_controller_compacts(cluster):
    def is_compacted():
        command = ["etcdctl", f"--endpoints={member.address}", "get", "--rev=2", "ballast"]
        return "compacted" in subprocess.run(command, check=False, text=True, capture_output=True).stderr

    member = cluster.members[0]
    for _ in range(2):
        member.ctl("put", "ballast", input="x" * 1_000_000)
    member.ctl("del", "ballast")
    until("the history is compacted", is_compacted)
    member.ctl("defrag")
    cluster.assert_whole()


def the_leader_of_etcd_and_the_controller_are_killed(cluster):
    leader = next(it for it in cluster.members if it.leads())
    leader.kill()
    cluster.fail_over()
    start_members([leader])


def the_manuals_restore_keeps_newer_topics(cluster):
    cluster.members[0].run_manual("snapshot save")
    cluster.brokers[0].cli("topics", "create", "newer")
    for member in cluster.members:
        member.kill()
        shutil.rmtree(member.directory)
        member.run_manual("snapshot restore")
    start_members(cluster.members)
    until(
        "the restore is noticed", lambda: any("restored from a backup" in it.log.read_text() for it in cluster.brokers)
    )
    cluster.assert_whole()
    assert "newer" in cluster.brokers[0].cli("topics", "list")


def a_user_that_is_confined_to_the_prefix_fails_over(cluster):
    for broker in cluster.brokers:
        broker.stop()
        broker.command += ["--set=etcd.username=broker", "--set=etcd.password=secret"]
    for words in [
        "user add root:other",
        "user grant-role root root",
        "role add ringfence",
        "role grant-permission ringfence --prefix=true readwrite ringfence/",
        "user add broker:secret",
        "user grant-role broker ringfence",
        "auth enable",
    ]:
        cluster.members[0].ctl(*words.split())
    start_brokers(cluster.brokers)
    cluster.assert_whole()
    cluster.fail_over()


with tempfile.TemporaryDirectory() as folder, ExitStack() as cleanup:
    version, cluster = run("etcd", "--version").split()[2], Cluster(Path(folder), cleanup)
    for step in [
        the_controller_compacts,
        the_leader_of_etcd_and_the_controller_are_killed,
        the_manuals_restore_keeps_newer_topics,
        a_user_that_is_confined_to_the_prefix_fails_over,
    ]:
        step(cluster)
        print(f"ok etcd {version}: {step.__name__.replace('_', ' ')}", flush=True)
