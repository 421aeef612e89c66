"""Drives the Java clients, and records what else the host did during each run."""

import json
import os
import time
from contextlib import suppress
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


def topic_settings(system: str) -> list[str]:
    return ["flush.messages=1"] if system == "kafka-synced" else []


def compile_clients(processes: Processes, lib: Path) -> None:
    sources = [SOURCES / f"{name}.java" for name in ("LatencyLoad", "RestartLoad", "RestartConsumers", "History")]
    options = ["--release", "25", "-proc:none"]
    processes.spawn("javac", "javac", *options, "-cp", lib / "*", "-d", processes.directory / "classes", *sources)
    processes.wait_for_exit("javac")


class JavaClient:
    """A compiled client, which answers each line of its standard input with one."""

    def __init__(self, processes: Processes, name: str, options: str, lib: Path, *arguments: object) -> None:
        self._processes, self._name = processes, name
        command = java(options, processes.directory / "classes", lib / "*")
        self._process = processes.spawn(name, *command, *arguments, stdin=PIPE, stdout=PIPE)

    def ask(self, *words: object) -> str:
        assert self._process.stdin
        assert self._process.stdout
        # If the JVM has exited, its log says more than the broken pipe.
        with suppress(BrokenPipeError):
            print(*words, file=self._process.stdin, flush=True)
        answer: str = self._process.stdout.readline()
        if not answer:
            raise self._processes.failure(self._name)
        return answer


class Load:
    """One JVM has the clients of all systems."""

    def __init__(self, processes: Processes, lib: Path, systems: dict[str, list[Broker]]) -> None:
        self.systems = systems
        compile_clients(processes, lib)
        self._clients = JavaClient(processes, "clients", CLIENT_JVM, lib, "LatencyLoad")
        names = {"clients", *(broker.name for brokers in systems.values() for broker in brokers)}
        self._pids = [processes.pid(name) for name in names]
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
        address = f"{HOST}:{self.systems[system][0].port}"
        return self._clients.ask(address, system, rate, seconds, *topic_settings(system))

    def _counters(self) -> list[float]:
        """In seconds: the clock, the host's idle and stolen time, and each process's time in JIT compilers."""
        ticks = Path("/proc/stat").read_text().split()[4:9]
        idle, waiting, _, _, stolen = (int(count) / os.sysconf("SC_CLK_TCK") for count in ticks)
        return [time.monotonic(), idle + waiting, stolen, *map(compile_seconds, self._pids)]
