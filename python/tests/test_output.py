"""Characters that are split between chunks of output, and readers that begin in an outage."""

import asyncio
from unittest.mock import patch

from danube_tasks import Client, worker
from danube_tasks._steps.output_buffer import RECORD_LEN_MAX, OutputBuffer
from danube_tasks.testing import TestContext
from support import JOBS, PATIENCE_S, Case, soon

FIRST = "\ud83d"
SECOND = "\ude00"


@worker(JOBS)
async def speak(ctx):
    for part, chunk in ctx.data:
        # A step ends its record, so each chunk has an event of its own.
        await ctx.step("say", ctx.emit, chunk, part=part)


async def read(client, task, after=None):
    async with asyncio.timeout(PATIENCE_S):
        return [event async for event in client.output(task, after=after)]


def text_of(events, part):
    return "".join(chunk for event in events if event.part == part for chunk in event.data)


class Output(Case):
    async def spoken(self, *chunks):
        async with self.client.working(speak):
            task = await self.client.submit(speak, chunks)
            await soon(self.client.result(task))
        return task

    async def test_a_split_emoji_is_stored_whole(self):
        padding = "b" * (RECORD_LEN_MAX - len(r'"\ude00"'))
        task = await self.spoken(*(("main", chunk) for chunk in ("a" + FIRST, "", SECOND + FIRST, SECOND + padding)))
        self.assertEqual(await self.broker.ctl("tasks", "output", task), f"a😀😀{padding}\n")

    async def test_a_half_that_nothing_completes_is_kept(self):
        ctx = TestContext([("main", chunk) for chunk in ("a" + FIRST, 1, "b" + FIRST, r"\ud83d", "c" + FIRST)])
        await ctx.run(speak)
        self.assertEqual(ctx.output, {"main": ["a", FIRST, 1, "b", FIRST, r"\ud83d", "c", FIRST]})

    async def test_a_reader_joins_stored_halves_wherever_it_resumes(self):
        # Earlier releases and plain HTTP workers store the halves as they come.
        with patch.object(OutputBuffer, "add", OutputBuffer._append):
            task = await self.spoken(("main", "a" + FIRST), ("lone", FIRST), ("main", SECOND + FIRST), ("main", SECOND))
        events = await read(self.client, task)
        self.assertEqual((text_of(events, "main"), text_of(events, "lone")), ("a😀😀", FIRST))
        for count, event in enumerate(events, 1):
            self.assertEqual(text_of(events[:count] + await read(self.client, task, event.id), "main"), "a😀😀")

    async def test_a_reader_outlasts_an_outage_from_each_position(self):
        task = await self.spoken(("main", "a"), ("main", "b"))
        events = await read(self.client, task)
        await self.broker.kill()
        client = await self.enterAsyncContext(Client(self.broker.url, timeout="1ms"))
        readers = asyncio.gather(*(read(client, task, after) for after in (None, *(event.id for event in events))))
        await self.broker.start()
        self.assertEqual(await readers, [events[count:] for count in range(len(events) + 1)])
