"""The saved results of a group, and the medians and ratios that the tables and the chart show."""

import json
import statistics
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Self

from samples import DANUBE, Better, Sample


@dataclass
class Ratio:
    #: The best of the other systems.
    peer: str
    #: Above 1 if Danube is better, for rates and for times alike.
    value: float


@dataclass
class Row:
    workload: str
    unit: str
    better: Better
    #: Each system's figures, one for each round.
    figures: dict[str, list[float]] = field(default_factory=dict)

    def ratio(self) -> Ratio | None:
        """Divides the medians. Returns None if there is nothing to divide."""
        medians = {system: statistics.median(values) for system, values in self.figures.items()}
        ours = medians.pop(DANUBE, None)
        if self.better is None or ours is None or not medians:
            return None
        best = max if self.better == "higher" else min
        peer = best(medians, key=medians.__getitem__)
        if min(ours, medians[peer]) <= 0:
            return None
        return Ratio(peer, ours / medians[peer] if self.better == "higher" else medians[peer] / ours)


@dataclass
class Results:
    group: str
    #: The group's place in the report.
    position: int
    date: str
    machine: str
    versions: dict[str, str]
    rounds: int
    is_quick: bool = False
    was_busy: bool = False
    has_failed: bool = False
    samples: list[Sample] = field(default_factory=list)

    def save(self, directory: Path) -> None:
        (directory / f"{self.group}.json").write_text(json.dumps(asdict(self), indent=1) + "\n")

    @classmethod
    def load(cls, path: Path) -> Self:
        fields = json.loads(path.read_text())
        fields["samples"] = [Sample(**sample) for sample in fields["samples"]]
        return cls(**fields)

    def tables(self) -> dict[str, list[Row]]:
        """Returns the rows of each table, in the order in which they were first measured."""
        tables: dict[str, dict[str, Row]] = {}
        for sample in self.samples:
            rows = tables.setdefault(sample.table, {})
            row = rows.setdefault(sample.workload, Row(sample.workload, sample.unit, sample.better))
            row.figures.setdefault(sample.system, []).append(sample.value)
        return {title: list(rows.values()) for title, rows in tables.items()}

    def warnings(self) -> list[str]:
        """Returns the reasons not to publish these figures."""
        reasons = {
            "This was a quick run, whose figures mean nothing.": self.is_quick,
            "The machine was busy with other work.": self.was_busy,
            "The run failed, so figures are missing.": self.has_failed,
        }
        return [reason for reason, applies in reasons.items() if applies]


def rounded(value: float, digits: int = 3) -> str:
    """Formats a number with this many significant digits, and without an exponent."""
    if value == 0:
        return "0"
    scientific = f"{value:.{digits - 1}e}"
    decimals = max(0, digits - 1 - int(scientific.split("e")[1]))
    return f"{float(scientific):,.{0 if isinstance(value, int) else decimals}f}"
