"""Workers finish the tasks that a release's workers have begun. Their handlers are in `compat/data`."""

import runpy
import shutil
import subprocess
from dataclasses import replace

from support import HOME, PATIENCE_S, Case, soon


class StoredSteps(Case):
    async def restore(self, release, scenario):
        """Gives the broker the data of the release, and returns the names in its application."""
        home = self.broker.data_dir.parent
        await self.broker.kill()
        shutil.rmtree(self.broker.data_dir)
        subprocess.run(["tar", "-xzf", HOME.parent / f"compat/data/{release}/{scenario}.tar.gz", "-C", home], check=True)
        await self.broker.start()
        return runpy.run_path(str(home / f"{scenario}_app.py"))

    async def chunks(self, task):
        return [chunk async for event in self.client.output(task) if event.kind == "chunks" for chunk in event.data]

    async def test_the_tasks_of_e7afb8c6_continue_behind_their_steps(self):
        await self.continue_tasks("e7afb8c6", is_workflow=False)

    async def test_the_tasks_of_e7afb8c6_continue_as_workflows(self):
        await self.continue_tasks("e7afb8c6", is_workflow=True)

    async def test_the_tasks_of_e5eacec0_continue_behind_their_steps(self):
        await self.continue_tasks("e5eacec0", is_workflow=False)

    async def test_the_sessions_and_workflows_of_e5eacec0_continue(self):
        app = await self.restore("e5eacec0", "sessions")
        await soon(self.enterAsyncContext(self.client.working(app["chat"], app["order"], app["invoice"])))
        histories = {
            "waiting": ["released one", "current next"],
            "continued": ["released one", "released two", "released three", "current next"],
            "unstarted": ["current one", "current next"],
        }
        for name, history in histories.items():
            session = app["chat"].named(name)
            for message in ("next", ""):
                await self.client.signal(session, "message", message)
            self.assertEqual(await self.client.result(session, timeout=PATIENCE_S), history)
        self.assertEqual(await self.client.result(app["invoice"].named("waiting"), timeout=PATIENCE_S), "current second")
        await self.client.signal("/default/orders@0", "shipped", "parcel")
        self.assertEqual(await self.client.result("/default/orders@0", timeout=PATIENCE_S), ["released charge", "parcel"])

    async def test_the_held_workflows_of_e5eacec0_continue_after_an_acceptance_or_a_rollback(self):
        app = await self.restore("e5eacec0", "sessions")
        accepted, rolled_back = "/default/payments@0", "/default/payments@1"
        await self.broker.ctl("tasks", "accept", accepted)
        async with self.client.working(app["renamed_payment"]):
            self.assertEqual(await self.client.result(accepted, timeout=PATIENCE_S), ["current charge", "yes"])
        await self.broker.ctl("tasks", "resume", rolled_back)
        async with self.client.working(app["payment"]):
            self.assertEqual(await self.client.result(rolled_back, timeout=PATIENCE_S), ["released charge", "yes"])

    async def continue_tasks(self, release, is_workflow):
        app = await self.restore(release, "steps")
        finished, unapproved, joining, sleeping, unstarted = (f"/default/agents@{offset}" for offset in range(5))
        workers = [replace(app[name], is_workflow=is_workflow) for name in ("agent", "search")]
        await soon(self.enterAsyncContext(self.client.working(*workers)))
        await self.client.signal("/default/searches@5", "go")
        for task in (sleeping, unapproved, joining):
            await self.client.signal(task, "approval", "late")

        expected = {
            finished: ["released plan", "released quick", "released finished", "yes", "released report"],
            unapproved: ["released plan", "released quick", "released unapproved", "late", "current report"],
            joining: ["released plan", "released quick", "current slow", "late", "current report"],
            unstarted: ["current plan", "current quick", "current unstarted", "early", "current report"],
        }
        for task, values in expected.items():
            self.assertEqual(await self.client.result(task, timeout=PATIENCE_S), values)
            self.assertEqual(await soon(self.chunks(task)), [values[0], values[-1]])
        await self.until(sleeping, "parked")
