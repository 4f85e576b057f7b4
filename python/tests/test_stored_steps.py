"""Workers finish the tasks that a release's workers have begun. `compat/data/steps_app.py` has their handlers."""

import runpy
import shutil
import subprocess
from dataclasses import replace

from support import HOME, PATIENCE_S, Case, soon


class StoredSteps(Case):
    async def restore(self, release):
        """Gives the broker the data of the release, and returns the names in its application."""
        home = self.broker.data_dir.parent
        await self.broker.kill()
        shutil.rmtree(self.broker.data_dir)
        subprocess.run(["tar", "-xzf", HOME.parent / "compat/data" / release / "steps.tar.gz", "-C", home], check=True)
        await self.broker.start()
        return runpy.run_path(str(home / "steps_app.py"))

    async def chunks(self, task):
        return [chunk async for event in self.client.output(task) if event.kind == "chunks" for chunk in event.data]

    async def test_the_tasks_of_e7afb8c6_continue_behind_their_steps(self):
        await self.continue_tasks(is_workflow=False)

    async def test_the_tasks_of_e7afb8c6_continue_as_workflows(self):
        await self.continue_tasks(is_workflow=True)

    async def continue_tasks(self, is_workflow):
        app = await self.restore("e7afb8c6")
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
