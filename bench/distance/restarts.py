"""The rounds of a rolling restart, and their table."""

import json
from dataclasses import asdict, dataclass, field
from statistics import median

from results import TITLES


@dataclass(frozen=True)
class Writes:
    """The acknowledgements of one period."""

    records: int
    p50_ms: float
    p99_ms: float
    longest_ms: float


@dataclass(frozen=True)
class Round:
    system: str
    undisturbed: Writes
    restarting: Writes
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
        lines = [f"| {' | '.join(head)} |", "|---" * len(head) + "|"]
        for system, title in TITLES.items():
            if rounds := [it for it in self.rounds if it.system == system]:
                longest = [it.restarting.longest_ms for it in rounds]
                cells = [
                    f"{median(longest):,.0f}",
                    f"{min(longest):,.0f} to {max(longest):,.0f}",
                    f"{median(it.restarting.p99_ms for it in rounds):,.0f}",
                    f"{median(it.undisturbed.p99_ms for it in rounds):,.0f}",
                ]
                lines.append(f"| {title} | {' | '.join(cells)} |")
        return "\n".join(lines) + "\n"
