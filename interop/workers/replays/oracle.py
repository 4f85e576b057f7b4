"""Judges a task by its effects and by the values that its handler gets. It knows nothing of how calls are matched to entries.

Each run of a step, each signal and each child yields a token of its own, such as `<7a 12>` for the 12th token and the call `7a`.
A result counts as durable once the broker has stored any bytes that contain its token.
"""

import itertools
import re
from collections import ChainMap, Counter
from dataclasses import dataclass

from .programs import Json
from .strict import STRICT_WRONG_VALUE, StrictOracle

TOKEN = re.compile(r"<(\w+) \d+>")
#: What an interpreter reports for `StepInterrupted`, which has no token.
INTERRUPTED = "interrupted"

REPEATED = "an effect twice"
SKIPPED = "an effect skipped"
WRONG_VALUE = "a wrong value"
ACTED_ON = "an effect or a dead letter after a wrong value"
IN_THE_PAST = "a new step before recorded ones"
CHANGED_KEY = "another key for a step that was interrupted"


@dataclass
class Run:
    call: str
    name: str
    key: str
    is_final: bool
    """False for a failure that may be retried."""
    is_in_cents: bool
    stored_in: int | None = None
    """The delivery."""


class Oracle:
    def __init__(self) -> None:
        self.findings: dict[str, str] = {}
        self.strict = StrictOracle(self.findings)
        self.patch_answers: set[bool] = set()
        self._accepted: set[str] = set()
        self._numbers = itertools.count(1)
        self._runs: dict[str, Run] = {}
        self._published: Counter[str] = Counter()
        # The value of each call, and the call that has taken each signal. The first map has what nothing depends on yet.
        self._values: ChainMap[str, str] = ChainMap({}, {})
        self._delivery = 0
        self._suspicions: dict[str, str] = {}
        self._new_step = ""

    def token(self, owner: str) -> str:
        return f"<{owner} {next(self._numbers)}>"

    def accept(self, reason: str) -> None:
        """The operator allows the call that a hold has named to run, and no other."""
        self.strict.is_excused = True
        self._accepted.update(re.findall(r"would run `(\w+)`", reason))

    def has_run(self, call: str) -> bool:
        return any(run.call == call for run in self._runs.values())

    def ran(self, node: Json, key: str, is_final: bool) -> str:
        """Notes the effect of a step, and returns its token."""
        self._act()
        self.strict.ran(node, key, is_final)
        call = node["call"]
        if node["name"] in self._accepted:
            self._runs = {token: run for token, run in self._runs.items() if run.call != call or run.name == node["name"]}
            self._values.parents.pop(call, None)
        earlier = [run for run in self._runs.values() if run.call == call]
        stored = [run for run in earlier if run.stored_in is not None]
        if self._published[call] or len(stored) > node["retries"] or any(run.is_final or run.key != key for run in stored):
            self.findings.setdefault(REPEATED, f"call {call}")
        elif any(run.key != key for run in earlier):
            self.findings.setdefault(CHANGED_KEY, f"call {call}")
        if not node["is_concurrent"]:
            self._new_step = call
        token = self.token(call)
        self._runs[token] = Run(call, node["name"], key, is_final, node["is_in_cents"])
        return token

    def published(self, call: str, name: str) -> None:
        """Notes a child, a deferred task, or one that is submitted with the ack."""
        self._act()
        self.strict.published(call)
        self._published[call] += 1
        if name.partition("#")[0] in self._accepted:
            self._values.parents.pop(call, None)
        elif self._published[call] > 1 or any(run.call == call and run.stored_in is not None for run in self._runs.values()):
            self.findings.setdefault(REPEATED, f"call {call}")
        elif self.has_run(call):
            self.findings.setdefault(CHANGED_KEY, f"call {call}, as a task")

    def stored(self, text: str) -> None:
        for token in TOKEN.finditer(text):
            run = self._runs.get(token[0])
            if run and run.stored_in is None:
                run.stored_in = self._delivery

    def got(self, node: Json, text: str) -> None:
        """Notes what the handler has seen: a value, an error, the winner of a race, or the answer of `patched`."""
        call, kind = node["call"], node["kind"]
        token = TOKEN.search(text)
        value = token[0] if token else text
        if kind == "race" and any(inner["name"] in self._accepted for block in node["blocks"][:2] for inner in block):
            # The operator has allowed a contestant to start again.
            return
        if self._values.setdefault(call, value) != value:
            self._suspicions.setdefault(WRONG_VALUE, f"call {call} got {value} after {self._values[call]}")
        if text == INTERRUPTED:
            return self.strict.interrupted(node)
        if kind == "patched":
            self.patch_answers.add(text.lower() == "true")
        run = self._runs.get(value)
        if kind in ("step", "child") and not (token and token[1] == call):
            self._suspect_value(node, run, f"call {call} got {value}")
        # Without an answer of `patched` in the log, this is a changed function, for which the recorded value applies.
        if run and run.is_in_cents != node["is_in_cents"] and self.patch_answers:
            self._suspect_value(node, run, f"call {call} got {value} from the other side of its patch")
        if kind == "wait" and token and (token[1] != node["name"] or self._values.setdefault(value, call) != call):
            self._suspicions.setdefault(WRONG_VALUE, f"call {call} got the signal {value}")
        if kind in ("step", "child", "defer") and not (self.has_run(call) or self._published[call]):
            self._suspicions.setdefault(SKIPPED, f"call {call}")
        if run and run.stored_in not in (None, self._delivery) and self._new_step and not node["is_concurrent"]:
            self.findings.setdefault(IN_THE_PAST, f"call {self._new_step} ran before call {call} was replayed")

    def end_delivery(self, end: str) -> None:
        """A wrong value does no harm if a hold or a crash comes before the next effect."""
        if end == "done":
            self.findings.update(self._suspicions)
        if end == "failed" or (end not in ("held", "crashed") and not self._suspicions):
            self._act()
        self.strict.crashes += end == "crashed"
        self._values = self._values.parents.new_child()
        self._suspicions.clear()
        self._new_step = ""
        self._delivery += 1

    def _suspect_value(self, node: Json, source: Run | None, detail: str) -> None:
        self._suspicions.setdefault(WRONG_VALUE, detail)
        if not self.strict.is_excused and (node["is_strict"] or (source and self.strict.has_run(source.call))):
            self._suspicions.setdefault(STRICT_WRONG_VALUE, detail)

    def _act(self) -> None:
        """An effect may depend on all that the handler has seen, so later deliveries must see the same."""
        if detail := self._suspicions.get(STRICT_WRONG_VALUE):
            self.findings.setdefault(STRICT_WRONG_VALUE, detail)
        if self._suspicions:
            self.findings.setdefault(ACTED_ON, next(iter(self._suspicions.values())))
        else:
            self._values.parents.update(self._values.maps[0])
            self._values.maps[0].clear()
