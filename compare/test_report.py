"""Tests the arithmetic and the output of the report."""

import tempfile
import unittest
from pathlib import Path
from xml.etree import ElementTree

import chart
import report
from results import Results, rounded
from samples import DANUBE, Better, Sample


def row(workload: str, unit: str, better: Better, **figures: list[float]) -> list[Sample]:
    return [Sample("T", workload, system, value, unit, better) for system, values in figures.items() for value in values]


def example() -> Results:
    samples = [
        *row("rate", "/s", "higher", Redis=[1000.0], Danube=[4000.0, 2000.0, 90_000.0], NATS=[2000.0]),
        *row("time <1>", " ms", "lower", Danube=[0.2], Redis=[0.1], NATS=[0.4]),
        *row("share", " %", None, Danube=[43.0], Redis=[50.0]),
        *row("count", "", "higher", Danube=[0, 0], NATS=[5, 5]),
    ]
    return Results("group", 0, "2026-01-02", "a machine", {DANUBE: "1.2.3"}, 3, samples=samples)


class ReportTest(unittest.TestCase):
    def test_a_table_has_medians_ranges_and_the_ratio_to_the_best_peer(self) -> None:
        expected = [
            "| Workload | Danube | Redis | NATS | Ratio |",
            "|---|---:|---:|---:|---:|",
            "| rate | 4,000/s (2,000 to 90,000) | 1,000/s | 2,000/s | 2.0 |",
            "| time <1> | 0.200 ms | 0.100 ms | 0.400 ms | 0.50 |",
            "| share | 43.0 % | 50.0 % |  |  |",
            "| count | 0 |  | 5 |  |",
        ]
        self.assertEqual(report.table(example().tables()["T"]).splitlines(), expected)

    def test_numbers_are_rounded_to_three_digits(self) -> None:
        values = (227_449.0, 999.6, 0.09996, -1.234)
        self.assertEqual([rounded(value) for value in values], ["227,000", "1,000", "0.100", "-1.23"])

    def test_a_loss_is_drawn_to_the_left_of_a_win(self) -> None:
        bars = {element.get("class"): element.attrib for element in ElementTree.fromstring(chart.draw([example()]))}
        worse, better = bars["worse"], bars["better"]
        self.assertEqual(float(worse["x"]) + float(worse["width"]), float(better["x"]))
        self.assertEqual(worse["width"], better["width"], "half and twice are equally far from 1")

    def test_saved_results_of_a_failed_run_say_so(self) -> None:
        results = example()
        results.has_failed = True
        with tempfile.TemporaryDirectory() as directory:
            results.save(Path(directory))
            loaded = Results.load(Path(directory, "group.json"))
        self.assertEqual(loaded, results)
        self.assertIn("The run failed", report.markdown([loaded]))
        self.assertIn("The run failed", chart.draw([loaded]))
