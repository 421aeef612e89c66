"""Measures latency from producer to consumer, with a distance between three brokers."""

import argparse
import math
import os
import platform
import re
import subprocess
import sys
import tempfile
from contextlib import closing
from pathlib import Path

from chart import chart
from clusters import start_kafka, start_ringfence
from limit import measure_limit
from load import Load
from network import Netem, Network, Relay
from processes import MeasurementError, Processes
from results import TITLES, Results


def positive(text: str) -> float:
    if not 0 < float(text) < math.inf:
        raise argparse.ArgumentTypeError(f"{text} is not a number above 0")
    return float(text)


def count(text: str) -> int:
    positive(text)
    return int(text)


def rates(text: str) -> list[int]:
    return sorted({count(word) for word in text.split(",")})


def systems(text: str) -> list[str]:
    if not TITLES.keys() >= set(text.split(",")):
        raise argparse.ArgumentTypeError(f"choose among {','.join(TITLES)}")
    return text.split(",")


def parse_options() -> argparse.Namespace:
    formatter = argparse.ArgumentDefaultsHelpFormatter
    parser = argparse.ArgumentParser("scripts/compare", description=__doc__, formatter_class=formatter)
    add = parser.add_argument
    add("--distance", type=positive, nargs="?", const=2, metavar="MS", default=2, help="round trip between brokers")
    add("--rates", type=rates, default="250,500,1000,2000", help="records per second")
    add("--systems", type=systems, default=",".join(TITLES), help="systems to measure")
    add("--rounds", type=count, default=3, help="runs per rate and system")
    add("--seconds", type=positive, default=10, help="length of a run")
    add("--jvm-warm-up", type=positive, default=900, metavar="SECONDS", help="longest warm-up, for all JVMs together")
    add("--ringfence", type=Path, default="target/release/ringfence", help="the broker to measure")
    add("--kafka-lib", type=Path, default="target/compare/lib", help="directory with Kafka's jars")
    add("--data-dir", type=Path, default="target/compare", help="directory on the device to measure")
    add("--out", type=Path, default="target/compare/results", help="directory for distance.json, .md and .svg")
    add("--render", type=Path, metavar="JSON", help="render these results instead of measuring")
    return parser.parse_args()


def describe(options: argparse.Namespace) -> dict[str, object]:
    return {
        "kernel": platform.release(),
        "cpu": sorted(set(re.findall(r"model name\s*: (.*)", Path("/proc/cpuinfo").read_text()))),
        "cores": len(os.sched_getaffinity(0)),
        "ringfence": subprocess.check_output([options.ringfence, "--version"], text=True).strip(),
        "java": subprocess.check_output(["java", "--version"], text=True).splitlines()[0],
        "kafka": [jar.stem for jar in options.kafka_lib.glob("kafka_*.jar")],
        "seconds": options.seconds,
    }


def start(options: argparse.Namespace, processes: Processes, network: Network) -> Load:
    brokers = {}
    if "ringfence" in options.systems:
        brokers["ringfence"] = start_ringfence(processes, network, options.ringfence)
    if kafkas := [system for system in options.systems if system != "ringfence"]:
        brokers |= dict.fromkeys(kafkas, start_kafka(processes, network, options.kafka_lib))
    return Load(processes, options.kafka_lib, brokers)


def measure(options: argparse.Namespace, processes: Processes) -> Results:
    network: Network = Netem(options.distance) if Netem.is_available() else Relay(processes, options.distance)
    results = Results(options.distance, describe(options) | {"network": network.name})
    print(f"Starting the brokers, {options.distance:g} ms apart by {network.name}", flush=True)
    load = start(options, processes, network)
    print("Warming up", flush=True)
    results.setup["warm_up_seconds"] = round(load.warm_up(options.rates, options.jvm_warm_up))
    order = list(load.systems)
    for number in range(1, options.rounds + 1):
        print(f"Round {number}", flush=True)
        results.limits.append(measure_limit(processes, network))
        results.runs += [load.run(system, rate, options.seconds) for rate in options.rates for system in order]
        order.append(order.pop(0))
        write(results, options.out)
    return results


def read(path: Path) -> Results:
    try:
        return Results.from_json(path.read_text())
    except (ValueError, KeyError, TypeError) as error:
        raise MeasurementError(f"{path}: {error!r}; expected a distance.json") from error


def write(results: Results, directory: Path) -> None:
    for suffix, text in ("json", results.to_json()), ("md", results.table()), ("svg", chart(results)):
        (directory / f"distance.{suffix}").write_text(text)


def main() -> None:
    options = parse_options()
    options.out.mkdir(parents=True, exist_ok=True)
    if options.render:
        results = read(options.render)
        write(results, options.out)
    else:
        with tempfile.TemporaryDirectory(dir=options.data_dir) as work, closing(Processes(Path(work))) as processes:
            results = measure(options, processes)
    print(f"\np50 and p99 in ms, from producer to consumer:\n\n{results.table()}\nThe results are in {options.out}.")


if __name__ == "__main__":
    try:
        main()
    except (MeasurementError, OSError) as error:
        sys.exit(f"scripts/compare: {error}")
    except KeyboardInterrupt:
        sys.exit(130)
