"""Writes the exports of tasks that wait for an approval to a file, for `test_released_logs.py`.

PYTHONPATH and TYPESCRIPT_PACKAGE must name the packages of a release.
"""

import asyncio
import gzip
import json
import sys
import tempfile
from pathlib import Path
from unittest import TestCase

from danube_tasks import Client
from danube_tasks.testing import local_broker
from lab import PATIENCE_S, POLL_S, Lab, Package

from .programs import Json


async def export(lab: Lab, task: str, case: str) -> list[Json]:
    """Returns the export of a task once it waits, once for each signal that an approver may have been given."""
    signals = (await lab.reaches(task, "parked")).signals
    exported = json.loads(await lab.broker.ctl("tasks", "export", task, "--output", "json"))
    return [{**exported, "package": lab.package.name, "case": case, "signal": signal} for signal in signals]


async def record_refunds(lab: Lab) -> list[Json]:
    worker = await lab.worker("approvals:unpatched", VERSION="released")
    old = await lab.client.submit("refunds", 12)
    exports = await export(lab, old, "before the patch")
    await worker.kill()

    await lab.worker("approvals:patched", VERSION="released")
    await lab.broker.ctl("tasks", "resume", old)
    async with asyncio.timeout(PATIENCE_S):
        while not any(entry.tag == "patch" for entry in await lab.client.steps(old)):
            await asyncio.sleep(POLL_S)
    exports += await export(lab, old, "patch is false")
    return exports + await export(lab, await lab.client.submit("refunds", 12), "patch is true")


async def record(name: str, home: Path) -> list[Json]:
    async with local_broker() as broker, Client(broker.url, timeout=PATIENCE_S) as client:
        lab = Lab(TestCase(), "approvals", Package(name, home), broker, client)
        async with lab.stack:
            exports = await record_refunds(lab)
            if lab.package.is_python:
                await lab.worker("approvals:clerk", VERSION="released")
                exports += await export(lab, await client.submit("agents", 12), "agent")
    return exports


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as directory:
        tasks = [task for name in ("python", "typescript") for task in asyncio.run(record(name, Path(directory, name)))]
    Path(sys.argv[1]).write_bytes(gzip.compress(json.dumps(tasks).encode(), mtime=0))
