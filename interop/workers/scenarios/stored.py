"""Finishes the tasks in the data directories of releases."""

import asyncio
import shutil
from pathlib import Path

from danube_tasks import Client
from danube_tasks.testing import local_broker
from lab import PATIENCE_S

_ARCHIVES = Path(__file__).parents[3] / "compat/data"


async def a_worker_continues_the_tasks_of_a_release(lab):
    await _check(lab, "e7afb8c6", "worker")


async def a_workflow_continues_the_tasks_of_a_release(lab):
    await _check(lab, "e7afb8c6", "workflow")


async def a_worker_continues_the_tasks_of_e5eacec0(lab):
    await _check(lab, "e5eacec0", "worker")


async def _check(lab, release, decorator):
    broker = await lab.stack.enter_async_context(local_broker())
    await broker.kill()
    shutil.rmtree(broker.data_dir)
    await asyncio.to_thread(shutil.unpack_archive, _ARCHIVES / release / "steps.tar.gz", broker.data_dir.parent)
    await broker.start()
    client = await lab.stack.enter_async_context(Client(broker.url, timeout=PATIENCE_S))
    await lab.worker("stored", DECORATOR=decorator, DANUBE_SERVICE_ADDR=broker.url, DANUBE_HTTP_ADDR=broker.console_url)

    unapproved, joining, unstarted = (f"/default/agents@{offset}" for offset in (1, 2, 4))
    await client.signal("/default/searches@5", "go")
    for task in (unapproved, joining):
        await client.signal(task, "approval", "late")
    expected = {
        unapproved: ["released plan", "released quick", "released unapproved", "late", "current report"],
        joining: ["released plan", "released quick", "current slow", "late", "current report"],
        unstarted: ["current plan", "current quick", "current unstarted", "early", "current report"],
    }
    for task, values in expected.items():
        lab.test.assertEqual(await client.result(task, timeout=PATIENCE_S), values)
