"""Drives LatencyLoad.java, and records what else the host did during each run."""

import json
import os
import time
from pathlib import Path
from statistics import mean
from subprocess import PIPE

from clusters import Broker
from jvm import SOURCES, compile_seconds, compilers_first, java
from processes import HOST, Processes
from results import MAX_JIT_CORES, Run

# The standard output is for results.
CLIENT_JVM = "-Xms1G -Xmx1G -Xmn800M -XX:+UseSerialGC -XX:+AlwaysPreTouch -Dlog4j2.level=OFF"
# Of one run. With Ringfence, only the clients have code to compile.
WARM_UP_SECONDS = {"ringfence": 0.7, "kafka": 4, "kafka-synced": 1.5}


class Load:
    """One JVM has the clients of all systems."""

    def __init__(self, processes: Processes, lib: Path, systems: dict[str, list[Broker]]) -> None:
        self.systems = systems
        self._processes = processes
        classes = processes.directory / "classes"
        processes.spawn("javac", "javac", "-proc:none", "-cp", lib / "*", "-d", classes, SOURCES / "LatencyLoad.java")
        processes.wait_for_exit("javac")
        command = java(CLIENT_JVM, classes, lib / "*")
        self._clients = processes.spawn("clients", *command, "LatencyLoad", stdin=PIPE, stdout=PIPE)
        self._pids = [self._clients.pid, *{broker.pid for brokers in systems.values() for broker in brokers}]
        # Creates the topics and connects.
        for system in systems:
            self._request(system, 50, 1)

    def warm_up(self, rates: list[int], most_seconds: float) -> float:
        """Repeats all loads until the compilers are quiet for a whole pass. Returns the seconds that it took."""
        start = time.monotonic()
        with compilers_first(self._pids):
            while True:
                runs = []
                for rate in rates:
                    if time.monotonic() - start >= most_seconds:
                        return time.monotonic() - start
                    runs += [self.run(system, rate, WARM_UP_SECONDS[system]) for system in self.systems]
                # Compilations come in bursts, so the mean needs a margin.
                if mean(run.jit_cores for run in runs) <= MAX_JIT_CORES / 2:
                    return time.monotonic() - start

    def run(self, system: str, rate: int, seconds: float) -> Run:
        # Kafka's dirty pages must not be written during another system's run.
        os.sync()
        before = self._counters()
        answer = json.loads(self._request(system, rate, seconds))
        elapsed, *spent = (new - old for new, old in zip(self._counters(), before, strict=True))
        idle, stolen, *jit = (round(cpu / elapsed, 3) for cpu in spent)
        run = Run(system, rate, **answer, jit_cores=max(jit), idle_cores=idle, stolen_cores=stolen)
        print(f"  {run}", flush=True)
        return run

    def _request(self, system: str, rate: int, seconds: float) -> str:
        assert self._clients.stdin
        assert self._clients.stdout
        address = f"{HOST}:{self.systems[system][0].port}"
        settings = ["flush.messages=1"] if system == "kafka-synced" else []
        print(address, system, rate, seconds, *settings, file=self._clients.stdin, flush=True)
        answer: str = self._clients.stdout.readline()
        if not answer:
            raise self._processes.failure("clients")
        return answer

    def _counters(self) -> list[float]:
        """In seconds: the clock, the host's idle and stolen time, and each process's time in JIT compilers."""
        ticks = Path("/proc/stat").read_text().split()[4:9]
        idle, waiting, _, _, stolen = (int(count) / os.sysconf("SC_CLK_TCK") for count in ticks)
        return [time.monotonic(), idle + waiting, stolen, *map(compile_seconds, self._pids)]
