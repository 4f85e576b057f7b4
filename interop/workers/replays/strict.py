"""Judges the guarantees of strict steps, which hold whatever an edit does to the other calls."""

from dataclasses import dataclass

from .programs import Json

STRICT_REPEATED = "a strict step's effect under another key"
STRICT_WRONG_VALUE = "another call's value or key for a strict step"
STRICT_TOO_OFTEN = "more runs of a strict step than it has tries"
STRICT_GIVEN_UP = "a strict step given up while it had a try left"
#: What the same programs show once their steps lack the option.
FAULTS_WITHOUT_STRICT = {STRICT_REPEATED, STRICT_WRONG_VALUE, STRICT_TOO_OFTEN}


@dataclass(frozen=True)
class _Run:
    call: str
    key: str
    is_strict: bool
    may_be_retried: bool


class StrictOracle:
    def __init__(self, findings: dict[str, str]) -> None:
        self.is_excused = False
        """Whether an operator has accepted a hold. Only the number of tries is guaranteed then."""
        self.crashes = 0
        self._findings = findings
        self._runs: list[_Run] = []

    def ran(self, node: Json, key: str, is_final: bool) -> None:
        call = node["call"]
        strict = [run for run in self._runs if run.is_strict]
        if sum(run.call == call and run.key == key for run in strict) > node["retries"]:
            self._findings.setdefault(STRICT_TOO_OFTEN, f"call {call}")
        if any(run.call == call and run.key != key for run in strict):
            self._note(STRICT_REPEATED, f"call {call}")
        # A service answers a key that it knows with the earlier result.
        if other := next((run for run in strict if run.call != call and run.key == key), None):
            self._note(STRICT_WRONG_VALUE, f"call {call} ran with the key of call {other.call}")
        self._runs.append(_Run(call, key, node["is_strict"], not is_final))

    def published(self, call: str) -> None:
        if self.has_run(call):
            self._note(STRICT_REPEATED, f"call {call}, as a task")

    def interrupted(self, node: Json) -> None:
        """Notes that a call has raised `StepInterrupted`. In a branch, a cancellation can also have interrupted it."""
        failures = sum(run.call == node["call"] and run.may_be_retried for run in self._runs)
        if self.crashes + failures <= node["retries"] and not node["is_concurrent"]:
            self._note(STRICT_GIVEN_UP, f"call {node['call']}")

    def has_run(self, call: str) -> bool:
        return any(run.call == call and run.is_strict for run in self._runs)

    def _note(self, kind: str, detail: str) -> None:
        if not self.is_excused:
            self._findings.setdefault(kind, detail)
