"""Groups and counts the findings of a check, in bounded memory. The TypeScript package prints the same text."""

import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from enum import StrEnum
from typing import NamedTuple

# The most reasons listed for each kind of finding. Step names that contain task data give each task a different reason.
REASONS_SHOWN = 20
_EXAMPLES_SHOWN = 3
_DETAIL_LEN = 300


class Kind(StrEnum):
    """The kinds of findings, in the order in which the report lists them. All but `WARNING` fail the check."""

    HELD = "would be held"
    HELD_LATER = "may be held after a wait"
    REPEATS = "may repeat or skip an effect"
    SKIPS = "would skip a recorded call"
    MISFIT = "cannot read a recorded value"
    FAILS = "would fail"
    UNCHECKED = "not checked"
    WARNING = "with a warning"


class Finding(NamedTuple):
    kind: Kind
    reason: str
    detail: str = ""
    """Further text, which may differ among the tasks with the same reason. The report shows only the first task's."""


@dataclass
class _Group:
    detail: str
    count: int = 0
    examples: list[str] = field(default_factory=list)


class Report:
    """The findings for one worker."""

    def __init__(self, topic: str, worker: str) -> None:
        self.tasks = 0
        self.failed = 0
        # Why there may be tasks that the check has not seen.
        self.gap: str | None = None
        # Whether the worker's queue or subscription does not exist yet.
        self.is_new = False
        self._title = f"{topic} ({worker})"
        self._groups: dict[Kind, dict[str, _Group]] = {kind: {} for kind in Kind}

    @property
    def has_passed(self) -> bool:
        return not self.failed and self.gap is None

    def add(self, task: str, findings: Sequence[Finding]) -> None:
        self.tasks += 1
        self.failed += any(finding.kind is not Kind.WARNING for finding in findings)
        counted = set()
        for kind, reason, detail in findings:
            groups = self._groups[kind]
            if reason not in groups and len(groups) >= REASONS_SHOWN:
                reason = "other reasons"
            if (kind, reason) in counted:
                continue
            counted.add((kind, reason))
            group = groups.setdefault(reason, _Group(detail[:_DETAIL_LEN]))
            group.count += 1
            if len(group.examples) < _EXAMPLES_SHOWN:
                group.examples.append(task)

    def text(self) -> str:
        # Control characters are replaced, because step names and error messages may quote a task's data.
        return "\n".join(re.sub(r"[\x00-\x1f\x7f-\x9f]+", " ", line) for line in self._lines())

    def _lines(self) -> Iterator[str]:
        yield f"{self._title}: {_counted(self.tasks, 'unfinished task')} with a step log"
        if self.is_new:
            yield "  its queue or subscription does not exist yet"
        for kind, groups in self._groups.items():
            for reason, group in sorted(groups.items(), key=lambda item: -item[1].count):
                yield f"  {group.count} {kind}: {reason}"
                if group.detail:
                    yield f"    {group.detail}"
                more = ", ..." if group.count > len(group.examples) else ""
                yield f"    {', '.join(group.examples)}{more}"
        if self.gap is not None:
            yield f"  incomplete: {self.gap}"


def summary(reports: Sequence[Report]) -> str:
    tasks = _counted(sum(report.tasks for report in reports), "task")
    if all(report.has_passed for report in reports):
        return f"passed: {tasks}"
    text = f"failed: {sum(report.failed for report in reports)} of {tasks}"
    if gaps := sum(report.gap is not None for report in reports):
        text += f"; the check of {_counted(gaps, 'worker')} is incomplete"
    return text


def _counted(count: int, noun: str) -> str:
    return f"{count} {noun}" if count == 1 else f"{count} {noun}s"
