"""Annotations with names that are defined late or never. Python 3.14 defers them without an import from `__future__`."""

import sys
import unittest
from types import ModuleType

from danube_tasks.testing import TestContext

PROGRAM = """
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING

from danube_tasks import Context, step, worker, workflow

if TYPE_CHECKING:
    import database
    from danube_tasks import SyncContext
    from database import Connection

def load(connection: Connection, pool: database.Pool | None = None) -> list[Order]:
    return [Order(1)]

class Loader:
    def __call__(self, connection: Connection) -> list[Order]:
        return load(connection)

STEPS = (load, step(retries=0)(load), partial(load, pool=None), Loader(), Loader().__call__)

def connect() -> Connection:
    return None

@worker("jobs")
async def early(ctx: Context[Order]) -> Order:
    return ctx.data

@workflow("jobs")
async def unknown_result(ctx: Context[Order | None]) -> Connection:
    return ctx.data

@worker("jobs")
def unknown_context(ctx: SyncContext[Order]):
    return ctx.data

@worker("jobs")
def untyped(ctx: SyncContext):
    return Order(**ctx.data)

@worker("jobs")
async def unknown_data(ctx: Context[Connection]):
    return ctx.data

@dataclass
class Order:
    id: int
    note: Note | None = None

@dataclass
class Note:
    text: str
"""


class DeferredAnnotations(unittest.IsolatedAsyncioTestCase):
    @classmethod
    def setUpClass(cls):
        cls.app = sys.modules["deferred_app"] = ModuleType("deferred_app")
        cls.addClassCleanup(sys.modules.pop, "deferred_app")
        exec(PROGRAM if sys.version_info >= (3, 14) else "from __future__ import annotations" + PROGRAM, vars(cls.app))

    async def test_a_handler_needs_only_the_type_of_its_data_and_only_when_it_runs(self):
        app = self.app
        for handler in (app.early, app.unknown_result, app.unknown_context, app.untyped):
            self.assertEqual(await TestContext({"id": 1}).run(handler), app.Order(1), handler.name)
        order = app.Order(1, app.Note("fragile"))
        self.assertEqual(await TestContext(replies={app.early: order}).request(app.early, order), order)

    async def test_a_step_needs_only_its_return_type(self):
        for function in self.app.STEPS:
            self.assertEqual(await TestContext().step("load", function, None), [self.app.Order(1)])
        self.assertEqual(await TestContext().step("built-in", max, 1, 2), 2)
        self.assertEqual(await TestContext().step("method", "a".upper), "A")

    async def test_a_needed_type_that_is_missing_is_named(self):
        with self.assertRaisesRegex(TypeError, "Connection.*import the type at run time"):
            await self.app.unknown_data(TestContext({}))
        with self.assertRaisesRegex(TypeError, "Connection.*import the type at run time"):
            await TestContext().step("connect", self.app.connect)
