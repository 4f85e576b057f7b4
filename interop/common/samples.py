"""Passes the figures of a benchmark to `cargo xtask compare`, as lines of JSON in the file that COMPARE_SAMPLES names."""

import json
import os
from dataclasses import asdict, dataclass
from typing import Literal

VARIABLE = "COMPARE_SAMPLES"
DANUBE = "Danube"

#: The direction in which a figure beats another system's. None if the systems' figures are not to be divided.
Better = Literal["higher", "lower"] | None


@dataclass(frozen=True)
class Sample:
    """The figure of one system in one round."""

    table: str
    workload: str
    system: str
    value: float
    #: What follows the number, such as "/s" or " ms".
    unit: str
    better: Better


def record(table: str, workload: str, system: str, value: float, unit: str = "/s", better: Better = "higher") -> None:
    """Does nothing in a benchmark that was started by hand."""
    if path := os.environ.get(VARIABLE):
        with open(path, "a") as file:
            print(json.dumps(asdict(Sample(table, workload, system, value, unit, better))), file=file)


def queues_label(count: int) -> str:
    return "one queue" if count == 1 else f"{count:,} queues"
