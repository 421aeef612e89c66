"""Measures the longest write, commit and consumer's pause while three distant brokers are restarted in turn."""

import argparse
import json
import os
import tempfile
import time
from contextlib import closing
from pathlib import Path

from clusters import Broker, start_systems
from load import JavaClient, compile_clients, topic_settings
from network import best_network
from processes import HOST, Processes
from program import count, describe, parser_with_common_options, positive, run_program
from restarts import Period, Restarts, Round

# The optimizing compiler would take a core from the brokers.
CLIENT_JVM = "-Xms256M -Xmx256M -XX:+UseSerialGC -XX:+AlwaysPreTouch -XX:TieredStopAtLevel=1 -Dlog4j2.level=OFF"
# After each broker has its partitions back.
PAUSE_SECONDS = 2


def parse_options() -> argparse.Namespace:
    parser = parser_with_common_options(__doc__, "rolling-restart.json and .md")
    add = parser.add_argument
    add("--rolling-restart", action="store_true", help="selects this benchmark")
    add("--rate", type=count, default=100, help="records per second")
    add(
        "--history",
        type=count,
        default=300,
        metavar="COMMITS",
        help="earlier commits of 200 offsets by each measured group; 100 other groups make a tenth as many each",
    )
    add("--seconds", type=positive, default=5, help="length of the run without a restart, before each round")
    add(
        "--jvm-warm-up", type=positive, default=10, metavar="SECONDS", help="load on each system before the first round"
    )
    return parser.parse_args()


class Trial:
    """One system and its clients."""

    def __init__(self, processes: Processes, options: argparse.Namespace, system: str, brokers: list[Broker]) -> None:
        self._processes, self._system, self._brokers = processes, system, brokers
        addresses = ",".join(f"{HOST}:{broker.port}" for broker in brokers)
        arguments = ["RestartLoad", addresses, system, options.rate, *topic_settings(system)]
        self._clients = JavaClient(processes, f"clients-{system}", CLIENT_JVM, options.kafka_lib, *arguments)
        history = json.loads(self._clients.ask("prepare", options.history))
        print(f"  {system}: the history took {history['history_seconds']} s", flush=True)
        self._clients.ask("recover")

    def undisturbed(self, seconds: float) -> Period:
        # Kafka's dirty pages must not be written during another system's run.
        os.sync()
        self._clients.ask("begin")
        time.sleep(seconds)
        return Period(**json.loads(self._clients.ask("end")))

    def round(self, undisturbed_seconds: float) -> Round:
        undisturbed, start = self.undisturbed(undisturbed_seconds), time.monotonic()
        self._clients.ask("begin")
        for broker in self._brokers:
            self._processes.restart(broker.name)
            self._processes.wait_for_port(broker.name, broker.port)
            self._clients.ask("recover")
            time.sleep(PAUSE_SECONDS)
        restarting = Period(**json.loads(self._clients.ask("end")))
        return Round(self._system, undisturbed, restarting, round(time.monotonic() - start, 1))


def measure(options: argparse.Namespace, processes: Processes) -> Restarts:
    network = best_network(processes, options.distance)
    results = Restarts(
        options.distance, describe(options, network) | {"rate": options.rate, "history": options.history}
    )
    print(f"Starting the brokers, {options.distance:g} ms apart by {network.name}", flush=True)
    systems = start_systems(processes, network, options, for_restarts=True)
    compile_clients(processes, options.kafka_lib)
    order = [Trial(processes, options, system, brokers) for system, brokers in systems.items()]
    for trial in order:
        trial.undisturbed(options.jvm_warm_up)
    for _ in range(options.rounds):
        for trial in order:
            results.rounds.append(trial.round(options.seconds))
            print(f"  {results.rounds[-1]}", flush=True)
        order.append(order.pop(0))
        (options.out / "rolling-restart.json").write_text(results.to_json())
        (options.out / "rolling-restart.md").write_text(results.table())
    return results


def main() -> None:
    options = parse_options()
    options.out.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=options.data_dir) as work, closing(Processes(Path(work))) as processes:
        results = measure(options, processes)
    print(f"\n{results.table()}\nThe results are in {options.out}.")


if __name__ == "__main__":
    run_program(main)
