"""Lets a scenario observe and pace its handlers."""

import json
import os
import time
from pathlib import Path
from typing import Any

import deadlines

deadlines.lengthen()

QUEUE = os.environ["QUEUE"]
DIRECTORY = Path(os.environ["RUN_DIRECTORY"])


def record(what: str, ctx: Any = None, **fields: Any) -> None:
    task = {} if ctx is None else {"task": ctx.id, "attempt": ctx.attempt}
    line = json.dumps({"what": what, "pid": os.getpid(), **task, **fields}) + "\n"
    with (DIRECTORY / "records").open("ab", buffering=0) as records:
        records.write(line.encode())


def gate(name: str) -> None:
    """Blocks until the scenario opens the gate, or has ended."""
    while DIRECTORY.exists() and not (DIRECTORY / name).exists():
        time.sleep(0.02)
