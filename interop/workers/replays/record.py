"""Writes the step logs of generated workflows to a file, for `test_released_logs.py`.

DANUBE_BIN, PYTHONPATH and TYPESCRIPT_PACKAGE must name the broker and the packages of a release.
"""

import asyncio
import gzip
import json
import random
import sys
import tempfile
import urllib.request
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from unittest import TestCase

from danube_tasks import Client, Refused
from danube_tasks.testing import local_broker
from lab import PATIENCE_S, Lab, Package

from .programs import Block, Generator, Json, Scope, unroll

TASKS = 20
# Each log is replayed in every kind of handler. They differ in the order of a set, in whether a failure ends a gather,
# and in whether the loser of a native race goes on.
KINDS = {"recorded_set": "loop"}
MODES = {"fails_once": "", "fails_always": "fails_permanently", "native": ""}


def as_portable(block: Block) -> Block:
    return tuple(
        replace(
            node,
            kind=KINDS.get(node.kind, node.kind),
            mode="settled" if node.kind == "gather" else MODES.get(node.mode, node.mode),
            blocks=tuple(as_portable(inner) for inner in node.blocks),
        )
        for node in block
    )


async def record_task(lab: Lab, number: int) -> Json:
    dice = random.Random(number)
    program = Generator(dice, shares_names=True).program()
    task = await lab.client.submit(lab.queue, unroll(as_portable(program), dice, Scope()))
    signalled: set[str] = set()
    while (info := await lab.client.get(task)).state not in ("done", "dead_lettered"):
        await asyncio.sleep(dice.choice([0.3, 0.3, 2]))
        for node in (record["node"] for record in lab.records("waits") if record["task"] == task):
            if node["call"] not in signalled:
                signalled.add(node["call"])
                with suppress(Refused):
                    await lab.client.signal(task, node["name"], f"<{node['name']} {len(signalled)}>")
    with urllib.request.urlopen(f"{lab.broker.console_url}/v1/tasks{task}:steps") as response:
        page = json.load(response)
    assert len(page["entries"]) == page["len"]
    print(lab.package.name, number, info.state, info.error.message if info.error else "")
    code = unroll(as_portable(program), dice, Scope())
    return {"package": lab.package.name, "code": code, "entries": page["entries"], "values": info.result}


async def record(name: str, home: Path) -> list[Json]:
    async with local_broker() as broker, Client(broker.url, timeout=PATIENCE_S) as client:
        lab = Lab(TestCase(), "recorded", Package(name, home), broker, client)
        async with lab.stack:
            await lab.worker("recorded")
            tasks = await asyncio.gather(*(record_task(lab, number) for number in range(TASKS)))
    return [task for task in tasks if task["values"] is not None]


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as directory:
        logs = [log for name in ("python", "typescript") for log in asyncio.run(record(name, Path(directory, name)))]
    Path(sys.argv[1]).write_bytes(gzip.compress(json.dumps(logs).encode(), mtime=0))
