"""Prints the tables of all results in a directory, and writes them there as `tables.md`, with the chart as `chart.svg`."""

import argparse
import statistics
from collections.abc import Sequence
from pathlib import Path

import chart
from results import Results, Row, rounded
from samples import DANUBE

LEGEND = (
    "A figure is the median of the rounds, with their range. "
    "The ratio compares Danube with the best other system, and is above 1 where Danube is better."
)


def figure(values: Sequence[float], unit: str) -> str:
    if not values:
        return ""
    median = statistics.median(values)
    # The median of an even number of counts is a float.
    text = rounded(values[0] if median == values[0] else median) + unit
    low, high = rounded(min(values)), rounded(max(values))
    return text if low == high else f"{text} ({low} to {high})"


def table(rows: Sequence[Row]) -> str:
    systems = list(dict.fromkeys([DANUBE, *(system for row in rows for system in row.figures)]))
    has_ratios = any(row.ratio() for row in rows)
    header = ["Workload", *systems, *(["Ratio"] if has_ratios else [])]
    lines = [f"| {' | '.join(header)} |", "|---|" + "---:|" * (len(header) - 1)]
    for row in rows:
        cells = [row.workload, *(figure(row.figures.get(system, []), row.unit) for system in systems)]
        if has_ratios:
            ratio = row.ratio()
            cells.append(rounded(ratio.value, 2) if ratio else "")
        lines.append(f"| {' | '.join(cells)} |")
    return "\n".join(lines)


def markdown(groups: Sequence[Results]) -> str:
    paragraphs = [LEGEND]
    setting = None
    for results in groups:
        # A directory can have the results of several runs.
        previous, setting = setting, f"Measured on {results.date}, on {results.machine}. Rounds: {results.rounds}."
        if setting != previous:
            paragraphs.append(setting)
        versions = ", ".join(f"{name} {version}" for name, version in results.versions.items())
        notes = " ".join([f"{versions}.", *(f"**{warning}**" for warning in results.warnings())])
        tables = results.tables()
        for title, rows in tables.items():
            paragraphs += [f"## {title}", notes, table(rows)]
        if not tables:
            paragraphs += [f"## {results.group}", notes]
    return "\n\n".join(paragraphs) + "\n"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("directory", type=Path)
    directory: Path = parser.parse_args().directory
    groups = sorted(map(Results.load, directory.glob("*.json")), key=lambda results: results.position)
    if not groups:
        parser.error(f"{directory} has no results")
    text = markdown(groups)
    (directory / "tables.md").write_text(text)
    (directory / "chart.svg").write_text(chart.draw(groups))
    print(text)


if __name__ == "__main__":
    main()
