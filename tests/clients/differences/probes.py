"""Drives Java, franz-go and librdkafka.

Each client has a probe with default settings, which takes a command per line and responds `ok` or `error TEXT`. In a command,
`@` stands for the client's name.
"""

import select
import subprocess
import time
from pathlib import Path

HERE = Path(__file__).resolve().parent
HOME = HERE.parents[2] / "target/clients"
PROBES = {
    "java": ["java", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-XX:-UsePerfData", "-cp", f"{HOME}/java/lib/*", "Probe"],
    "franz-go": [HOME / "go/probe"],
    "librdkafka": ["/usr/bin/python3", "-B", HERE / "probe.py"],
}
# Far below the clients' own delivery timeouts and metadata ages.
STALL_SECONDS = 25


class Clients:
    def __init__(self, stack, bootstrap, logs):
        self.probes, self.pending, self.longest = {}, {}, (0, "")
        for name, command in PROBES.items():
            with Path(logs, f"{name}.log").open("a") as log:
                probe = subprocess.Popen([*command, bootstrap], stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=log, bufsize=0)
            self.probes[name] = stack.enter_context(probe)
            stack.callback(probe.kill)

    def start(self, command, names=PROBES):
        self.pending = dict.fromkeys(names, command)
        for name in names:
            self.probes[name].stdin.write(f"{command}\n".replace("@", name).encode())

    def finish(self, *expected):
        """Each response must come in time, and begin with one of `expected`."""
        began, waiting = time.monotonic(), {self.probes[name].stdout: (name, command) for name, command in self.pending.items()}
        while waiting:
            ready = select.select(waiting, [], [], max(0, began + STALL_SECONDS - time.monotonic()))[0]
            assert ready, " and ".join(f"{name} stalls in `{command}`" for name, command in waiting.values())
            name, command = waiting.pop(ready[0])
            response = ready[0].readline().decode().strip()
            assert response.startswith(expected or "ok"), f"{name} responds to `{command}` with `{response}`"
            self.longest = max(self.longest, (time.monotonic() - began, f"{name} in `{command}`"))

    def do(self, *commands, expect=("ok",), names=PROBES):
        for command in commands:
            self.start(command, names)
            self.finish(*expect)

    def fail(self, command, names=PROBES):
        self.do(command, expect=("error",), names=names)


def run(*command):
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout


def native(bootstrap):
    """The native ports of the brokers of scripts/cluster."""
    return ",".join(f"127.0.0.1:{int(address.split(':')[1]) - 3}" for address in bootstrap.split(","))
