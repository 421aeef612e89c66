"""Adds a round trip to chosen ports of the loopback interface."""

import ctypes
import socket
import subprocess
from pathlib import Path
from typing import Protocol

from processes import HOST, MeasurementError, Processes

CLONE_NEWNET = 0x4000_0000


class Network(Protocol):
    name: str

    def distant(self, port: int) -> int:
        """Returns a port that reaches `port` with the added round trip."""


class Netem:
    """Moves this process and its future children to a new network namespace, so the host's traffic is untouched."""

    name = "netem"

    def __init__(self, round_trip_ms: float) -> None:
        if ctypes.CDLL(None).unshare(CLONE_NEWNET) != 0:
            raise MeasurementError("cannot create a network namespace; without root, a relay is used instead")
        subprocess.run(["sh", "-c", self._setup(round_trip_ms)], check=True)

    @classmethod
    def is_available(cls) -> bool:
        command = ["unshare", "--net", "sh", "-c", f"{cls._setup(1)} && {cls._filters(1)}"]
        return subprocess.run(command, capture_output=True, check=False).returncode == 0

    def distant(self, port: int) -> int:
        subprocess.run(["sh", "-c", self._filters(port)], check=True)
        return port

    @staticmethod
    def _setup(round_trip_ms: float) -> str:
        # Only filters lead to a fourth band.
        return (
            "ip link set lo up && tc qdisc add dev lo root handle 1: prio bands 4 && "
            f"tc qdisc add dev lo parent 1:4 netem limit 100000 delay {round_trip_ms * 500:.0f}us"
        )

    @staticmethod
    def _filters(port: int) -> str:
        return " && ".join(
            f"tc filter add dev lo parent 1: protocol ip prio 1 u32 match ip {end} {port} 0xffff flowid 1:4"
            for end in ("sport", "dport")
        )


class Relay:
    """Runs relay.c in front of each port."""

    name = "relay"

    def __init__(self, processes: Processes, round_trip_ms: float) -> None:
        self._processes = processes
        self._delay_ns = round(round_trip_ms * 1e6 / 2)
        self._program = processes.directory / "relay"
        source = Path(__file__).with_name("relay.c")
        options = ["-std=c23", "-O2", "-Wall", "-Wextra", "-Werror", "-pthread"]
        processes.spawn("cc", "cc", *options, "-o", self._program, source)
        processes.wait_for_exit("cc")

    def distant(self, port: int) -> int:
        front = self._processes.free_port()
        with socket.create_server((HOST, front)) as listener:
            self._processes.spawn(f"relay-{port}", self._program, port, self._delay_ns, stdin=listener.fileno())
        return front


def best_network(processes: Processes, round_trip_ms: float) -> Network:
    return Netem(round_trip_ms) if Netem.is_available() else Relay(processes, round_trip_ms)
