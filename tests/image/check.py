"""The checks of scripts/image, which passes its buildah command and runs this in new namespaces. Prints a line for each."""

import json
import os
import signal
import subprocess
import sys
import time
from contextlib import suppress
from pathlib import Path

BUILDAH = sys.argv[1:]
PROFILE = Path("packaging/seccomp.json").resolve()
RECORDS = "".join(f"{number}\n" for number in range(1000))
passed = []


def check(name, holds):
    assert holds, name
    passed.append(name)
    print("ok", name)


def run(*command, **options):
    return subprocess.run(command, check=True, text=True, stdout=subprocess.PIPE, timeout=300, **options).stdout


class Container:
    """`buildah run` applies the image's user, environment and volume, but not its command."""

    def __init__(self, image, *options):
        self.config = json.loads(run(*BUILDAH, "inspect", "--type=image", image))["Docker"]["config"]
        # The broker advertises its host name, which a container engine would make resolvable.
        self.exec = [*BUILDAH, "run", "--hostname=localhost", run(*BUILDAH, "from", "--pull-never", *options, image).strip(), "--"]

    def start(self, arguments, probe):
        """Returns the process id once `probe` succeeds."""
        self.process = subprocess.Popen(self.exec + self.config["Entrypoint"] + arguments, stdin=subprocess.DEVNULL)
        deadline = time.monotonic() + 300
        while not self.succeeds(probe):
            assert self.process.poll() is None and time.monotonic() < deadline, f"{probe} never succeeded"
            time.sleep(0.5)
        for file in Path("/proc").glob("[0-9]*/cmdline"):
            with suppress(OSError):
                if file.read_text().split("\0")[1:-1] == arguments:
                    return int(file.parent.name)
        raise AssertionError("the image's process is gone")

    def succeeds(self, command):
        return subprocess.run(self.exec + command, check=False, input="", capture_output=True, timeout=300).returncode == 0


def check_broker():
    broker = Container("localhost/ringfence", f"--security-opt=seccomp={PROFILE}", "--ulimit=nofile=16384:16384")
    command, health = broker.config["Cmd"], broker.config["Healthcheck"]["Test"][1:]
    check("the benchmark runs", broker.succeeds(["ringfence-bench", "--help"]))
    pid = broker.start(command, health)
    check("the broker is healthy, as user 999", "Uid:\t999\t999" in Path(f"/proc/{pid}/status").read_text())
    run(*broker.exec, "ringfence", "topics", "create", "t", "--partitions=1")
    run(*broker.exec, "ringfence", "produce", "t", input=RECORDS)
    check("it remembers its volume", broker.succeeds(["sh", "-c", "ls /var/lib/ringfence-host/ringfence-mounts/*.json"]))
    os.kill(pid, signal.SIGKILL)
    broker.process.wait(60)
    check("a killed broker is unhealthy", not broker.succeeds(health))
    pid = broker.start(command, health)
    check("its records survive", run(*broker.exec, "ringfence", "consume", "t") == RECORDS)
    os.kill(pid, signal.SIGTERM)
    check("it stops cleanly", broker.process.wait(120) == 0)


def check_etcd():
    etcd = Container("localhost/ringfence-etcd")
    pid = etcd.start(["--data-dir=/tmp/etcd", "--logger=zap", "--log-level=error"], ["etcdctl", "put", "key", "value"])
    check("etcd stores a key", run(*etcd.exec, "etcdctl", "get", "key") == "key\nvalue\n")
    os.kill(pid, signal.SIGTERM)
    etcd.process.wait(60)


assert os.getpid() == 1, "run scripts/image check"
run("ip", "link", "set", "lo", "up")
check_broker()
check_etcd()
print(f"test result: ok. {len(passed)} passed; 0 failed;")
