"""The rounds of a rolling restart, and their table."""

import json
from dataclasses import asdict, dataclass, field
from statistics import median

from results import TITLES


@dataclass(frozen=True)
class Period:
    """The acknowledgements of the writes, and what the consumers saw meanwhile."""

    records: int
    p50_ms: float
    p99_ms: float
    longest_ms: float
    commits: int
    longest_commit_ms: float
    # From when a record was due until the consumer had it.
    longest_pause_ms: float


@dataclass(frozen=True)
class Round:
    system: str
    undisturbed: Period
    restarting: Period
    seconds: float


@dataclass
class Restarts:
    round_trip_ms: float
    setup: dict[str, object]
    rounds: list[Round] = field(default_factory=list)

    def to_json(self) -> str:
        return json.dumps(asdict(self)) + "\n"

    def table(self) -> str:
        head = ["System", "Longest write, ms", "Range of the rounds", "p99, ms", "p99 without a restart, ms"]
        head += ["Longest commit, ms", "Range of the rounds", "Longest pause of a consumer, ms", "Range of the rounds"]
        lines = [f"| {' | '.join(head)} |", "|---" * len(head) + "|"]
        for system, title in TITLES.items():
            if rounds := [it for it in self.rounds if it.system == system]:
                cells = [
                    *_median_and_range([it.restarting.longest_ms for it in rounds]),
                    f"{median(it.restarting.p99_ms for it in rounds):,.0f}",
                    f"{median(it.undisturbed.p99_ms for it in rounds):,.0f}",
                    *_median_and_range([it.restarting.longest_commit_ms for it in rounds]),
                    *_median_and_range([it.restarting.longest_pause_ms for it in rounds]),
                ]
                lines.append(f"| {title} | {' | '.join(cells)} |")
        return "\n".join(lines) + "\n"


def _median_and_range(millis: list[float]) -> tuple[str, str]:
    return f"{median(millis):,.0f}", f"{min(millis):,.0f} to {max(millis):,.0f}"
