"""Another consumer's pattern does not take a queue's names from it."""

import json

from danube_tasks import Context, worker
from support import Case, soon

QUEUE = "/default/ann/jobs"


@worker(QUEUE)
async def job(ctx: Context[None]) -> None:
    pass


class NameLimits(Case):
    async def run_named_task(self, name: str) -> None:
        async with self.client.working(job):
            await self.client.result(await self.client.submit(QUEUE, task_name=name))

    async def end_limits(self) -> None:
        async def wait() -> None:
            while "has_named_tasks" in json.loads(await self.broker.ctl("topics", "describe", QUEUE, "--output", "json")):
                pass

        await self.broker.ctl("topics", "configure", QUEUE, "--queue", "keep_finished=1s")
        await soon(wait())
        await self.broker.ctl("topics", "configure", QUEUE, "--queue", "keep_finished=1h")

    async def test_a_pattern_stays_out_until_an_operator_adds_its_subscription(self) -> None:
        await self.run_named_task("first")
        with self.assertLogs("danube_tasks", "WARNING") as logged:
            audit = await self.enterAsyncContext(self.client.subscribe("/default/*/jobs", "audit"))
            await self.end_limits()
            await self.enterAsyncContext(self.client.subscribe("/default/ann/*", "billing"))
        left_out = [line for line in logged.output if f"{QUEUE} matches the pattern, but is left out: " in line]
        self.assertEqual(len(left_out), 2, logged.output)
        self.assertIn(f"create-subscription {QUEUE} -s billing", left_out[1])
        await self.run_named_task("second")

        await self.end_limits()
        await self.broker.ctl("topics", "create-subscription", QUEUE, "-s", "audit")
        await self.client.publish(QUEUE, 7)
        self.assertEqual((await soon(audit.receive())).data, 7)
