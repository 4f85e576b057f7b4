"""A `TaskInfo` is a plain dataclass, and what release 0.4.0 has stored of one is still understood."""

import pickle
import unittest
from dataclasses import replace
from datetime import UTC, datetime

from danube_tasks import Attempt, Question, TaskError, TaskInfo, step, workflow
from danube_tasks._values.codec import JSON, decode
from danube_tasks.testing import TestContext
from support import JOBS

AT = datetime(2027, 1, 1, tzinfo=UTC)
ERROR = TaskError("KeyError", "id", "", step="charge")
BARE = TaskInfo("/default/jobs@0", "workers", "done", "", "w", 1, "", "", "")
FULL = replace(
    BARE,
    error=ERROR,
    result=[7],
    history=(Attempt(1, "w", AT, None, ERROR),),
    held_since=AT,
    questions=(Question("signal", "Pay?"),),
    untaken_signals={"go": 2},
)
# The first nine fields, `result`, and an `error` without `step`.
STORED_PICKLE = (
    b"\x80\x04\x95\x06\x01\x00\x00\x00\x00\x00\x00\x8c\x12danube_tasks._task\x94\x8c\x08TaskInfo\x94\x93\x94)\x81\x94}\x94("
    b"\x8c\x02id\x94\x8c\x0f/default/jobs@0\x94\x8c\x0csubscription\x94\x8c\x07workers\x94\x8c\x05state\x94\x8c\x04done\x94"
    b"\x8c\x06detail\x94\x8c\x00\x94\x8c\x06worker\x94\x8c\x01w\x94\x8c\x08attempts\x94K\x01\x8c\x06status\x94h\x0c"
    b"\x8c\x04root\x94h\x0c\x8c\x06parent\x94h\x0c\x8c\x05error\x94h\x00\x8c\tTaskError\x94\x93\x94)\x81\x94}\x94("
    b"\x8c\x04type\x94\x8c\x08KeyError\x94\x8c\x07message\x94h\x05\x8c\ttraceback\x94h\x0cub\x8c\x06result\x94K\x07ub."
)
STORED_VALUE = (
    b'{"id": "/default/jobs@0", "subscription": "workers", "state": "done", "detail": "", "worker": "w", "attempts": 1, '
    b'"status": "", "root": "", "parent": ""}'
)


class Fields(unittest.TestCase):
    def test_a_step_returns_every_field(self) -> None:
        def look_up() -> TaskInfo:
            return FULL

        @workflow(JOBS)
        async def handler(ctx):
            self.assertEqual(await ctx.step("get", look_up), FULL)

        TestContext().run_sync(handler, replay=True)

    def test_it_can_be_pickled_and_hashed(self) -> None:
        self.assertEqual({FULL, pickle.loads(pickle.dumps(FULL))}, {FULL})


class Stored(unittest.TestCase):
    def test_a_pickle_or_a_recorded_value_gets_the_defaults_of_later_fields(self) -> None:
        self.assertEqual(pickle.loads(STORED_PICKLE), replace(BARE, error=TaskError("KeyError", "id", ""), result=7))
        self.assertEqual(decode(STORED_VALUE, JSON, TaskInfo), BARE)

    def test_an_argument_keeps_its_recorded_fingerprint(self) -> None:
        @step(strict=True)
        def report(info: TaskInfo, error: TaskError) -> None:
            pass

        @workflow(JOBS)
        async def handler(ctx):
            await ctx.step("report", report, FULL, ERROR)

        ctx = TestContext()
        ctx.run_sync(handler)
        self.assertEqual(ctx._store.entries[-1].fingerprint.partition("@")[0], "b85b41db6f109b1f")
