"""What the programs of this directory share: options, the description of the host, and the report of a failure."""

import argparse
import math
import os
import platform
import re
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

from network import Network
from processes import MeasurementError
from results import TITLES


def positive(text: str) -> float:
    if not 0 < float(text) < math.inf:
        raise argparse.ArgumentTypeError(f"{text} is not a number above 0")
    return float(text)


def count(text: str) -> int:
    positive(text)
    return int(text)


def systems(text: str) -> list[str]:
    if not TITLES.keys() >= set(text.split(",")):
        raise argparse.ArgumentTypeError(f"choose among {','.join(TITLES)}")
    return text.split(",")


def parser_with_common_options(description: str | None, files: str) -> argparse.ArgumentParser:
    formatter = argparse.ArgumentDefaultsHelpFormatter
    parser = argparse.ArgumentParser("scripts/compare", description=description, formatter_class=formatter)
    add = parser.add_argument
    add("--distance", type=positive, nargs="?", const=2, metavar="MS", default=2, help="round trip between brokers")
    add("--systems", type=systems, default=",".join(TITLES), help="systems to measure")
    add("--rounds", type=count, default=3, help="runs of each measurement")
    add("--ringfence", type=Path, default="target/release/ringfence", help="the broker to measure")
    add("--kafka-lib", type=Path, default="target/compare/lib", help="directory with Kafka's jars")
    add("--data-dir", type=Path, default="target/compare", help="directory on the device to measure")
    add("--out", type=Path, default="target/compare/results", help=f"directory for {files}")
    return parser


def describe(options: argparse.Namespace, network: Network) -> dict[str, object]:
    return {
        "kernel": platform.release(),
        "cpu": sorted(set(re.findall(r"model name\s*: (.*)", Path("/proc/cpuinfo").read_text()))),
        "cores": len(os.sched_getaffinity(0)),
        "ringfence": subprocess.check_output([options.ringfence, "--version"], text=True).strip(),
        "java": subprocess.check_output(["java", "--version"], text=True).splitlines()[0],
        "kafka": [jar.stem for jar in options.kafka_lib.glob("kafka_*.jar")],
        "seconds": options.seconds,
        "network": network.name,
    }


def run_program(main: Callable[[], None]) -> None:
    try:
        main()
    except (MeasurementError, OSError) as error:
        sys.exit(f"scripts/compare: {error}")
    except KeyboardInterrupt:
        sys.exit(130)
