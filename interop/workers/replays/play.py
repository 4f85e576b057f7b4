"""Takes the task of a case to its end, and says which findings break a guarantee."""

import asyncio
import random
from dataclasses import dataclass, replace
from typing import Protocol

from .cases import Case, simpler
from .oracle import ACTED_ON, CHANGED_KEY, IN_THE_PAST, REPEATED, SKIPPED, WRONG_VALUE
from .programs import Json, Scope, show, unroll
from .world import Delivery, Task

HELD = "held"
HELD_BY_OWN_CODE = "held by the code that wrote its whole log"
HELD_AFTER_CLEAN_UP = "held after a correct removal of a patch's condition"
HELD_AFTER_ACCEPTANCE = "held again for the reason that was accepted"
BROKEN = "stranded, or an unexpected error"

CRASH_CHANCE = 0.35
CRASH_POINTS = 12
# No task has this many crash points, so its first crash is the loss of its ack.
BEFORE_THE_ACK = 1_000_000
ATTEMPTS_MAX = 3
DELIVERIES_MAX = 200
DELIVERY_LIMIT_S = 90
# A held task is delivered this often before the operator gives up.
HOLDS_MAX = 6
SEEDS_PER_SIMPLIFICATION = 8


class Library(Protocol):
    async def deliver(self, decorator: str, code: list[Json], delivery: Delivery) -> Json:
        """Runs a handler. The `end` of the result is `done`, `failed`, `retry`, `parked`, `held`, `crashed` or `error`."""


@dataclass
class Played:
    case: Case
    findings: dict[str, str]
    story: list[str]
    points: int
    """The crash points up to the first crash."""

    @property
    def violations(self) -> set[str]:
        return self.findings.keys() - allowed(self.case)

    def __str__(self) -> str:
        lines = [f"{kind}: {self.findings[kind]}" for kind in sorted(self.violations)]
        lines += [f"  version {number}: {show(version)}" for number, version in enumerate(self.case.versions())]
        return "\n".join(lines + self.story)


def allowed(case: Case) -> set[str]:
    """Returns the findings that a workflow's rules do not exclude. They are counted."""
    if case.is_unordered:
        of_ordinary_steps = {REPEATED, SKIPPED, WRONG_VALUE} if case.family == "strict edits" else set()
        return {HELD, HELD_BY_OWN_CODE, ACTED_ON, CHANGED_KEY, *of_ordinary_steps}
    if case.is_safe and not (case.edits and case.shares_names):
        return set()
    found = {HELD}
    # A version that was interrupted anywhere holds each new name for as long as the task lasts, once the old one is gone.
    if case.has_rename_patch:
        found.add(HELD_AFTER_CLEAN_UP)
    if case.family in ("repeated names", "strict edits", "strict crash points", "strict closures"):
        return {*found, REPEATED, SKIPPED, WRONG_VALUE, ACTED_ON, IN_THE_PAST, CHANGED_KEY}
    if case.family == "steps and tasks":
        return _allowed_after_conversion(case)
    # The patched version has both names, so its list does not show which one was interrupted.
    if case.has_rename_patch and "roll_back" in case.edits:
        found.add(CHANGED_KEY)
    # Only the first step after an answer is compared, and that may be another branch's. The worker then warns.
    if any(node.function == "cents" for node in case.nodes_in_branches):
        found |= {WRONG_VALUE, ACTED_ON}
    if case.accepts or case.edits & {"reorder", "rename_and_move"}:
        found.add(IN_THE_PAST)
    return found


def _allowed_after_conversion(case: Case) -> set[str]:
    # An ordinary step that was interrupted has no record, which could hold a task of its name.
    found = {HELD, CHANGED_KEY}
    # Another branch's entry can lie between a `submit_with_ack` and the step that it replaces. The worker then warns.
    if any(node.kind == "submit" for node in case.nodes_in_branches):
        found.add(REPEATED)
    for edit in (edit for deploy in case.deploys for edit in deploy if edit.distance):
        found.add(IN_THE_PAST)
        # `submit_with_ack` has no name, so only its place can show which step it replaces.
        if edit.kind == "to_submit":
            found.add(REPEATED)
    return found


class Player:
    def __init__(self, case: Case, library: Library, decorator: str, omits_strict: bool = False) -> None:
        self._case = case
        self._scope = Scope(omits_strict=omits_strict)
        self._library = library
        self._decorator = decorator
        self._dice = random.Random(case.seed)
        self._task = Task(random.Random(f"task {case.seed}"))
        self._findings = self._task.oracle.findings
        self._versions = case.versions()
        self._version = 0
        self._undeployed = list(range(1, len(self._versions)))
        self._writers: set[int] = set()
        self._holds = 0
        self._accepted_reason: str | None = None
        self._has_crashed = False
        self._points = 0
        self._failed_attempts = 0
        self._story: list[str] = []

    async def play(self) -> Played:
        for _ in range(DELIVERIES_MAX):
            if not self._continue_after(await self._deliver()):
                break
        else:
            self._findings[BROKEN] = "it does not end"
        return Played(self._case, self._findings, self._story, self._points)

    async def _deliver(self) -> Json:
        task = self._task
        recorded = task.recorded
        code = unroll(self._versions[self._version], self._dice, self._scope)
        delivery = Delivery(task, self._crash_point())
        try:
            ending = await asyncio.wait_for(self._library.deliver(self._decorator, code, delivery), DELIVERY_LIMIT_S)
        except TimeoutError:
            ending = {"end": "error", "reason": "the handler hangs"}
        delivery.kill()
        if not self._has_crashed:
            self._points += delivery.points
        if task.recorded > recorded:
            self._accepted_reason = None
            self._writers.add(self._version)
            self._failed_attempts = 0
        if ending["end"] == "retry":
            self._failed_attempts += 1
            if self._failed_attempts >= ATTEMPTS_MAX:
                ending = {"end": "failed"}
        task.oracle.end_delivery(ending["end"])
        # Losing the ack lets every deploy meet its task.
        if ending["end"] in ("done", "failed") and (self._undeployed or self._dice.random() < CRASH_CHANCE):
            ending = {"end": "crashed", "reason": f"before reporting {ending['end']}"}
        if ending["end"] == "done":
            for node in delivery.with_ack:
                task.oracle.published(node["call"], node["name"])
        if ending["end"] in ("crashed", "retry"):
            task.attempt += 1
        self._story.append(f"  v{self._version}: {', '.join(task.trace)} -> {ending['end']} {ending.get('reason', '')}")
        task.trace.clear()
        return ending

    def _crash_point(self) -> int | None:
        if self._case.first_crash is not None and not self._has_crashed:
            return self._case.first_crash - self._points
        return self._dice.randrange(CRASH_POINTS) if self._dice.random() < CRASH_CHANCE else None

    def _continue_after(self, ending: Json) -> bool:
        end = ending["end"]
        if end == "error" or (end == "parked" and not self._task.resume(ending)):
            self._findings[BROKEN] = ending["reason"]
            return False
        if end == "held":
            return self._continue_held(ending["reason"])
        # Workers can be down for longer than any timer.
        self._task.advance(self._dice.choice([0, 0, 0, 1_000_000]))
        self._has_crashed |= end == "crashed"
        if self._undeployed and (self._dice.random() < 0.5 if self._case.first_crash is None else self._has_crashed):
            self._version = self._undeployed.pop(0)
        return end not in ("done", "failed")

    def _continue_held(self, reason: str) -> bool:
        self._findings.setdefault(HELD, reason)
        if self._writers <= {self._version}:
            self._findings.setdefault(HELD_BY_OWN_CODE, reason)
        is_cleaned_up = "clean_up" in self._case.edits and self._version == len(self._versions) - 1
        if is_cleaned_up and self._task.oracle.patch_answers == {True}:
            self._findings.setdefault(HELD_AFTER_CLEAN_UP, reason)
        if reason == self._accepted_reason and "accepting has no effect" not in reason:
            self._findings.setdefault(HELD_AFTER_ACCEPTANCE, reason)
        self._holds += 1
        if self._case.accepts:
            self._accepted_reason = reason
            self._task.accept(reason)
        else:
            self._version = max(0, self._version - 1)
            self._undeployed.clear()
        return self._holds < HOLDS_MAX


async def shrink(played: Played, library: Library) -> Played:
    """Returns the simplest case found with one of the same violations. A simpler one may need other crashes."""
    for case in simpler(played.case):
        seeds = map(str, range(1, SEEDS_PER_SIMPLIFICATION))
        variants = [case, *(replace(case, seed=seed, first_crash=None) for seed in seeds)]
        tries = await asyncio.gather(*(Player(variant, library, "workflow").play() for variant in variants))
        if failing := [tried for tried in tries if tried.violations & played.violations]:
            return await shrink(min(failing, key=lambda tried: len(tried.story)), library)
    return played
