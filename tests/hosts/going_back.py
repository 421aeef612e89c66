"""The manual's backup of a whole cluster, and its way back after an upgrade. Usage: going_back.py OLD_PROGRAM NEW_PROGRAM"""

import json
import os
import shutil
import subprocess
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path

from brokers import Broker, Etcd, run

CHECKS = Path("tests/hosts/checks.sh").resolve()
OLD, NEW = sys.argv[1:]
# Stands for a setting that the old release does not know.
NEW_SETTING = "log.dirs.of.a.later.release"
LONG_AGO_MS = 1_700_000_000_000


def manual(text, directory, **variables):
    """Runs the block of the operations page that has this text. The brokers stay stopped."""
    commands = f'source {CHECKS}; systemctl() {{ :; }}; export -f systemctl; cd "$1"; manual operations.md "$0"'
    run("bash", "-c", commands, text, directory, env=os.environ | variables)


class Host(Broker):
    """A broker that has all its settings in a file."""

    def __init__(self, work, node, etcd):
        self.home = work / str(node)
        self.home.mkdir()
        self.data, self.config = self.home / "data", self.home / "server.properties"
        super().__init__(self.data, self.home / "log")
        names = {"KAFKA": "kafka", "NATIVE": "native", "CONTROLLER": "control", "ADMIN": "admin"}
        self.configure(
            {
                "node.id": node,
                "metadata.store": f"etcd://{etcd.address}",
                "listeners": ",".join(f"{name}://{self.addresses[port]}" for name, port in names.items()),
                "listener.security.protocol.map": "KAFKA:PLAINTEXT",
                "log.dirs": self.data,
                "log.journal.bytes": 1 << 26,
                "log.memory.bytes": 1 << 26,
                "log.retention.check.interval.ms": 100,
                "log.stall.limit.ms": 60_000,
                "shard.cores": 1,
                "slow.broker.eviction.enable": "false",
            }
        )
        self.install(OLD)

    def configure(self, changes):
        """None removes a setting."""
        lines = self.config.read_text().splitlines() if self.config.exists() else []
        settings = dict(line.split("=", 1) for line in lines) | changes
        self.config.write_text("".join(f"{key}={value}\n" for key, value in settings.items() if value is not None))

    def install(self, program):
        self.program, self.command = program, [program, "serve", "--config", self.config]

    def old_doctor(self):
        command = [OLD, "doctor", "--config", self.config]
        done = subprocess.run(command, check=False, text=True, capture_output=True)
        return done.returncode, done.stdout + done.stderr

    def wait(self):
        self.cli("cluster", "wait", "--timeout=5m")


class Cluster:
    def __init__(self, work, stack):
        self.work, self.etcd = work, stack.enter_context(Etcd(work))
        self.hosts = [Host(work, node, self.etcd) for node in (1, 2, 3)]
        for host in self.hosts:
            stack.callback(host.kill)
        self.start()
        self.cli("topics", "create", "orders", "--partitions=3", "--replication-factor=3")
        self.written = 0
        self.write()

    def cli(self, *arguments):
        return self.hosts[0].cli(*arguments)

    def start(self):
        for host in self.hosts:
            host.launch()
        for host in self.hosts:
            host.wait_until("it is ready", lambda host=host: host.readiness()[0] == 200)
        self.hosts[0].wait()

    def write(self, topic="orders", **fields):
        host, numbers = self.hosts[0], range(self.written, self.written + 100)
        lines = "".join(json.dumps({"value": str(number), **fields}) + "\n" for number in numbers)
        run(host.program, "produce", topic, "--input=json", "--bootstrap", host.addresses["native"], input=lines)
        self.written += 100

    def assert_holds(self, *topics):
        listed = self.cli("topics", "list").split()
        assert [name for name in ("orders", "history", "later") if name in listed] == list(topics), listed
        numbers = [number for name in topics for number in self.cli("consume", name, "--from=beginning").split()]
        assert sorted(map(int, numbers)) == list(range(self.written)), "records are lost or repeated"

    def assert_group_continues_at(self, offset):
        record = json.loads(self.cli("consume", "history", "--group=billing", "--max=1", "--json"))
        assert record["offset"] == offset, record

    def back_up(self, name):
        """Steps 1 to 3."""
        self.hosts[0].wait()
        for host in self.hosts:
            host.process.terminate()
        for host in self.hosts:
            assert host.process.wait() == 0, host.log.read_text()[-2000:]
        for host in self.hosts:
            (host.home / name).mkdir()
            manual("cp -aL", host.home / name, DATA_DIR=str(host.data))
            shutil.copy(host.config, host.home / name)
        (self.work / name).mkdir()
        manual("snapshot save", self.work / name, MEMBER_URL=f"http://{self.etcd.address}")
        return name, self.written

    def restore(self, backup):
        name, self.written = backup
        for host in self.hosts:
            host.kill()
        for host in self.hosts:
            shutil.rmtree(host.data)
            (host.home / name / "broker-backup").rename(host.data)
            shutil.copy(host.home / name / host.config.name, host.config)
        self.etcd.kill()
        flags = dict(flag.split("=", 1) for flag in self.etcd.command if "=" in flag)
        shutil.rmtree(flags["--data-dir"])
        manual(
            "snapshot restore",
            self.work / name,
            MEMBER_DIR=flags["--data-dir"],
            MEMBER_NAME="default",
            INITIAL_CLUSTER=flags["--initial-cluster"],
            PEER_URL=flags["--initial-advertise-peer-urls"],
        )
        self.etcd.start()
        self.start()


def upgrade(cluster):
    """In the downtime of a backup, which it returns. Other tests upgrade one broker at a time."""
    backup = cluster.back_up("before-the-upgrade")
    for host in cluster.hosts:
        host.install(NEW)
    cluster.start()
    cluster.cli("topics", "create", "history", "--partitions=1", "--replication-factor=3")
    cluster.write("history", timestamp=LONG_AGO_MS)
    cluster.assert_group_continues_at(0)
    return backup


def restore_the_whole_cluster(cluster):
    backup = cluster.back_up("nightly")
    cluster.start()
    cluster.cli("topics", "create", "later")
    cluster.write()
    cluster.assert_group_continues_at(1)
    cluster.restore(backup)
    cluster.write()
    cluster.assert_holds("orders", "history")
    cluster.assert_group_continues_at(1)


def go_back(cluster):
    cluster.hosts[0].configure({NEW_SETTING: "true"})
    status, report = cluster.hosts[0].old_doctor()
    assert status == 1 and NEW_SETTING in report, report
    cluster.hosts[0].configure({NEW_SETTING: None})
    status, report = cluster.hosts[0].old_doctor()
    assert status == 0, report
    for host in cluster.hosts:
        host.install(OLD)
        host.wait()
        assert host.stop() == 0, host.log.read_text()[-2000:]
        host.start()
        host.wait()
        cluster.write()
    cluster.assert_holds("orders", "history")
    cluster.assert_group_continues_at(2)


with tempfile.TemporaryDirectory() as folder, ExitStack() as cleanup:
    os.environ["XDG_STATE_HOME"] = f"{folder}/state"
    cluster = Cluster(Path(folder), cleanup)
    before = upgrade(cluster)
    restore_the_whole_cluster(cluster)
    print("ok the backup of a whole cluster restores its records, topics and offsets", flush=True)
    go_back(cluster)
    print("ok a cluster goes back one broker at a time", flush=True)
    cluster.restore(before)
    cluster.write()
    cluster.assert_holds("orders")
    print("ok a cluster goes back with a backup from before the upgrade", flush=True)
print("3 runs, 0 violations")
