"""Warns of deferred tasks that stay armed, or are withdrawn, against what the code probably means. It does no I/O.

Each warning completes a sentence that begins with `task ID`.
"""

from collections.abc import Collection, Iterable
from typing import Any

from .fingerprint import hash_in
from .once import is_first
from .path import Call, unnumbered
from .replay import Replay


def before_defer(replay: Replay, call: Call) -> list[str]:
    """Returns the warnings for a new `defer`, which may be a rename that an operator has accepted."""
    if not call.is_inserted:
        return []
    replaced = (entry for entry in _not_asked(replay) if not replay.path.is_unused("defer", entry.name))
    return [
        f"defers `{call.name}`, and its recorded `{old}` stays armed; if that was renamed, both will run, so withdraw `{old}`"
        for old in _names_of(replaced)
    ]


def before_withdrawal(replay: Replay, name: str, mark: int, withdrawn: Collection[str]) -> list[str]:
    """Returns the warnings for a new withdrawal of `name` at `mark`, which applies to the entries named `withdrawn`."""
    warnings = []
    if not withdrawn:
        warnings.append(f"withdraws `{name}`, but has no deferred task of that name")
    left = (entry for entry in _not_asked(replay) if entry.name not in withdrawn)
    skipped = (entry for entry in left if entry.index <= mark or not replay.path.is_unused("defer", entry.name))
    for old in _names_of(skipped):
        warnings.append(f"withdraws `{name}`, but its code has skipped the deferred `{old}`, which stays armed; withdraw it too")
    own = [entry for entry in replay.deferrals.armed if entry.tag == "defer" and entry.name in withdrawn]
    if len({hash_in(entry.fingerprint) for entry in own}) > 1 and is_first("withdrawal", name):
        warnings.append(f"withdraws all {len(own)} tasks named `{name}`, which have different data; give each its own name")
    return warnings


def _not_asked(replay: Replay) -> list[Any]:
    return [entry for entry in replay.deferrals.armed if entry.tag == "defer" and ("defer", entry.name) not in replay.used]


def _names_of(entries: Iterable[Any]) -> list[str]:
    return sorted({unnumbered(entry.name) for entry in entries})
