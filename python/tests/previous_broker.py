"""The library on a broker of the previous release, because some applications upgrade it first. `soak upgrade` runs this."""

import json
import time

from danube_tasks import TaskFailed, worker
from support import JOBS, PATIENCE_S, Case, soon

HOUR_S = 3600


class PreviousBroker(Case):
    async def due_in_s(self, task: str) -> float:
        (info,) = json.loads(await self.broker.ctl("tasks", "get", task, "-o", "json"))["tasks"]
        return float(info["until"] / 1000 - time.time())

    async def test_a_delay_and_an_expiry_hold(self) -> None:
        self.assertGreater(await self.due_in_s(await self.client.submit(JOBS, delay="2h")), HOUR_S)
        expired = await self.client.submit(JOBS, expires=0)
        await self.puppet()
        with self.assertRaises(TaskFailed) as failed:
            await self.client.result(expired, timeout=PATIENCE_S)
        self.assertEqual(failed.exception.type, "NotStartedInTime")

    async def test_a_loop_keeps_the_type_of_its_subscription(self) -> None:
        await self.broker.ctl("topics", "create", "orders", "--intent", "event_stream")
        await self.broker.ctl("topics", "create-subscription", "orders", "-s", "billing", "--type", "failover")
        await self.client.publish("orders", 7)
        async with self.client.subscribe("orders", "billing") as messages:
            self.assertEqual((await soon(messages.receive())).data, 7)
        self.assertIn("failover", (await self.broker.ctl("topics", "describe", "orders")).lower())

    async def test_a_request_gets_its_reply(self) -> None:
        await self.enterAsyncContext(self.client.working(worker("double")(lambda ctx: 2 * ctx.data)))
        self.assertEqual(await self.client.request("double", 21, timeout=PATIENCE_S), 42)
