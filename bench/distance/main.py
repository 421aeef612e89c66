"""Measures latency from producer to consumer, with a distance between three brokers."""

import argparse
import tempfile
from contextlib import closing
from pathlib import Path

from chart import chart
from clusters import start_systems
from limit import measure_limit
from load import Load
from network import best_network
from processes import MeasurementError, Processes
from program import count, describe, parser_with_common_options, positive, run_program
from results import Results


def rates(text: str) -> list[int]:
    return sorted({count(word) for word in text.split(",")})


def parse_options() -> argparse.Namespace:
    parser = parser_with_common_options(__doc__, "distance.json, .md and .svg")
    add = parser.add_argument
    add("--rates", type=rates, default="250,500,1000,2000", help="records per second")
    add("--seconds", type=positive, default=10, help="length of a run")
    add("--jvm-warm-up", type=positive, default=900, metavar="SECONDS", help="longest warm-up, for all JVMs together")
    add("--render", type=Path, metavar="JSON", help="render these results instead of measuring")
    return parser.parse_args()


def measure(options: argparse.Namespace, processes: Processes) -> Results:
    network = best_network(processes, options.distance)
    results = Results(options.distance, describe(options, network))
    print(f"Starting the brokers, {options.distance:g} ms apart by {network.name}", flush=True)
    load = Load(processes, options.kafka_lib, start_systems(processes, network, options, for_restarts=False))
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
    run_program(main)
