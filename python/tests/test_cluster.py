"""Three brokers with shared storage."""

import asyncio
import os
import re
import tempfile

from cluster_reasons import check_forwarded_reasons
from cluster_slots import check_slots
from danube_tasks import Client
from danube_tasks.testing import local_broker
from support import JOBS, PATIENCE_S, Case, done, soon
from test_official import Official


class Failover(Case):
    async def connect(self):
        seeds = [f"127.{1 + os.getpid() % 250}.{os.getpid() // 250 % 250}.{n}:7651" for n in (1, 2, 3)]
        store = self.enterContext(tempfile.TemporaryDirectory())
        starting = (local_broker("--raft-addr", seed, "--seed-nodes", ",".join(seeds)) for seed in seeds)
        self.brokers = await soon(asyncio.gather(*map(self.enterAsyncContext, starting)))
        self.broker = self.brokers[0]
        await self.apply(f"shared_fs: {{root: {store}}}")
        await self.queue("", "persistence: tier")
        # It knows only the broker that will die.
        self.client = await self.enterAsyncContext(Client((await self.owner()).url))

    async def owner(self):
        node = re.search(r"Broker ID: (\d+)", await self.broker.ctl("topics", "describe", JOBS))[1]
        line = next(line for line in (await self.broker.ctl("brokers", "list")).splitlines() if line.startswith(node))
        return next(broker for broker in self.brokers if broker.url in line)

    async def test_ours_and_an_official_worker_keep_their_tasks_when_the_owner_dies(self):
        owner, puppet = await self.owner(), await self.puppet()
        self.broker = next(broker for broker in self.brokers if broker is not owner)
        ours = await self.client.submit("jobs", "ours")
        ctx = await puppet.next()
        official = await Official(self).subscribe("official")
        theirs = await self.client.submit("jobs", "theirs")
        message = await official.next()
        self.assertTrue((await official.say("ExtendVisibility", message, extension_ms=120_000)).success)
        await owner.kill()
        await soon(ctx.progress("at the heir"))
        await self.client.submit("jobs", b"next")
        self.assertEqual((await official.next()).payload, b"next")
        self.assertTrue((await official.say("ExtendVisibility", message, extension_ms=120_000)).success)
        ctx.then(done)
        await official.say("Ack", message)
        await asyncio.gather(self.until(ours, "done"), self.until(theirs, "done"))
        self.assertTrue(puppet.started.empty())

    async def test_g2_a_stale_holder_is_known_behind_another_broker(self):
        owner = await self.owner()
        self.broker = next(broker for broker in self.brokers if broker is not owner)
        first = await Official(self).subscribe("first")
        await first.send(b"t")
        message = await first.next()
        second = await Official(self).subscribe("second")
        await first.say("ExtendVisibility", message, extension_ms=1)
        again = await second.next()
        self.assertFalse((await first.say("ExtendVisibility", message)).success)
        await first.say("Ack", message)
        self.assertTrue((await second.say("ExtendVisibility", again)).success)
        await check_forwarded_reasons(self)

    async def test_slots_span_the_brokers_and_a_tree_survives_a_move(self):
        await check_slots(self)
        await self.a_tree_shows_its_finished_tasks_after_a_move()

    async def a_tree_shows_its_finished_tasks_after_a_move(self):
        official = await Official(self).subscribe("c")
        await official.send(b"t", root_msg_id="run")
        await official.say("Ack", await official.next())
        await self.broker.ctl("topics", "unload", JOBS)
        # While the queue is moving, the tree reports it as a gap.
        async with asyncio.timeout(PATIENCE_S):
            while "1 done" not in await self.broker.ctl("tasks", "tree", "run"):
                await asyncio.sleep(0.1)
