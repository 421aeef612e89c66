"""The measured runs, which of them count, and their table."""

import json
from dataclasses import asdict, dataclass, field
from statistics import median

TITLES = {"ringfence": "Ringfence, synced", "kafka": "Kafka, no sync", "kafka-synced": "Kafka, synced"}
MAX_JIT_CORES = 0.03
MIN_SHARE_OF_RATE = 0.95


@dataclass(frozen=True)
class Limit:
    p50_ms: float
    p99_ms: float
    sync_p50_ms: float


@dataclass(frozen=True)
class Run:
    system: str
    rate: int
    p50_ms: float
    p99_ms: float
    ack_p50_ms: float
    # Records per second, until the consumer had the last one.
    reached: float
    # Partitions, after the run.
    under_replicated: int
    # Of the JVM that compiled most, be it a broker or the clients.
    jit_cores: float
    idle_cores: float
    stolen_cores: float

    def __str__(self) -> str:
        return (
            f"{self.system:<13}{self.reached:6.0f} of {self.rate:5}/s: p50 {self.p50_ms:.2f}, p99 {self.p99_ms:.2f}, "
            f"acknowledged {self.ack_p50_ms:.2f} ms; "
            f"cores: JIT {self.jit_cores:.3f}, idle {self.idle_cores:.2f}, stolen {self.stolen_cores:.2f}"
        )


@dataclass(frozen=True)
class Point:
    """The medians of several rounds. One with a flaw is left out of the chart."""

    p50_ms: float
    p99_ms: float
    flaw: str | None = None

    def __str__(self) -> str:
        cell = ", ".join(f"{ms:.{1 if ms < 10 else 0}f}" for ms in (self.p50_ms, self.p99_ms))
        return f"{cell} ({self.flaw})" if self.flaw else cell


@dataclass
class Results:
    round_trip_ms: float
    setup: dict[str, object]
    limits: list[Limit] = field(default_factory=list)
    runs: list[Run] = field(default_factory=list)

    @staticmethod
    def from_json(text: str) -> Results:
        raw = json.loads(text)
        limits, runs = [Limit(**it) for it in raw["limits"]], [Run(**it) for it in raw["runs"]]
        return Results(raw["round_trip_ms"], raw["setup"], limits, runs)

    def to_json(self) -> str:
        return json.dumps(asdict(self)) + "\n"

    def systems(self) -> list[str]:
        return [system for system in TITLES if any(run.system == system for run in self.runs)]

    def rates(self) -> list[int]:
        return sorted({run.rate for run in self.runs})

    def limit(self) -> Point:
        return Point(median(it.p50_ms for it in self.limits), median(it.p99_ms for it in self.limits))

    def point(self, system: str, rate: int) -> Point:
        runs = [run for run in self.runs if (run.system, run.rate) == (system, rate)]
        flaws = {
            "still compiling": median(run.jit_cores for run in runs) > MAX_JIT_CORES,
            "a replica was out of sync": any(run.under_replicated for run in runs),
            "not sustained": median(run.reached for run in runs) < MIN_SHARE_OF_RATE * rate,
        }
        flaw = next((name for name, applies in flaws.items() if applies), None)
        return Point(median(run.p50_ms for run in runs), median(run.p99_ms for run in runs), flaw)

    def table(self) -> str:
        head = ["Records per second", *(TITLES[system] for system in self.systems()), "Floor"]
        lines = [f"| {' | '.join(head)} |", "|---" * len(head) + "|"]
        for rate in self.rates():
            points = [*(self.point(system, rate) for system in self.systems()), self.limit()]
            lines.append(f"| {rate:,} | {' | '.join(map(str, points))} |")
        return "\n".join(lines) + "\n"
