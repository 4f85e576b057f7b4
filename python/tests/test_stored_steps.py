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

    async def test_the_tasks_of_aa9f8e8f_continue_behind_their_steps(self):
        await self.continue_tasks("aa9f8e8f", is_workflow=False)

    async def test_the_sessions_and_workflows_of_e5eacec0_continue(self):
        await self.continue_sessions("e5eacec0")

    async def test_the_sessions_and_workflows_of_aa9f8e8f_continue(self):
        await self.continue_sessions("aa9f8e8f")

    async def test_the_held_workflows_of_e5eacec0_continue_after_an_acceptance_or_a_rollback(self):
        await self.continue_held_workflows("e5eacec0")

    async def test_the_held_workflows_of_aa9f8e8f_continue_after_an_acceptance_or_a_rollback(self):
        await self.continue_held_workflows("aa9f8e8f")

    async def test_the_strict_steps_of_aa9f8e8f_do_not_run_again(self):
        app = await self.restore("aa9f8e8f", "workflows")
        await soon(self.enterAsyncContext(self.client.working(app["purchase"], app["transfer"])))
        paid, shipped = "/default/purchases@0", "/default/purchases@1"
        await self.client.signal(paid, "shipped")
        for task, item in ((paid, "paid"), (shipped, "shipped")):
            await self.client.signal(task, "delivered")
            self.assertEqual(
                await self.client.result(task, timeout=PATIENCE_S), [f"released charge for {item}", "current thanks"]
            )
        self.assertEqual(await self.client.result("/default/transfers@0", timeout=PATIENCE_S), "StepInterrupted")

    async def test_the_questions_of_aa9f8e8f_are_answered_on_either_side_of_a_patch(self):
        app = await self.restore("aa9f8e8f", "workflows")
        await soon(self.enterAsyncContext(self.client.working(app["claim"])))
        for offset, amount in enumerate(["released 12 euros", "released 12 euros", "released 1200 cents"]):
            task = f"/default/claims@{offset}"
            (question,) = (await self.client.get(task)).questions
            await self.client.signal(task, question.signal, True)
            self.assertEqual(await self.client.result(task, timeout=PATIENCE_S), [amount, "current payment"])
        rejected = await self.client.result("/default/claims@3", timeout=PATIENCE_S)
        self.assertEqual(rejected, ["released 1200 cents", "current rejection"])
        self.assertEqual(app["NOTIFIED"], [], "no question is asked again")

    async def continue_sessions(self, release):
        app = await self.restore(release, "sessions")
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

    async def continue_held_workflows(self, release):
        app = await self.restore(release, "sessions")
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
