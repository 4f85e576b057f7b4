"""The edges of the rules for values. `interop/workers/scenarios/values.py` checks generated ones through a broker."""

import json
import math
import unittest
from dataclasses import dataclass
from datetime import UTC, date, datetime, timedelta
from random import Random
from typing import Any
from uuid import UUID

import pydantic
from danube_tasks import Context, InvalidPayload, Queue, worker
from danube_tasks._values.codec import decode, encode
from danube_tasks._values.json import _loads_deep
from danube_tasks.testing import TestContext

NOON = datetime(2027, 3, 1, 12, tzinfo=UTC)
Json = dict[str, "Json"] | list["Json"] | str | float | None


@dataclass
class Cat:
    name: str


@dataclass
class Dog:
    name: str


@dataclass
class Kitten(Cat):
    weeks: int


class Login(pydantic.BaseModel):
    password: str = pydantic.Field(exclude=True)


class Values(unittest.IsolatedAsyncioTestCase):
    async def test_a_typed_submit_refuses_what_would_arrive_as_something_else(self):
        for value, kind in (
            (Dog("Rex"), Cat | Dog),
            ([Kitten("Tom", 3)], list[Cat]),
            ({"at": NOON}, dict[str, datetime | str]),
            ({1: 0}, dict[int | str, int]),
            ({1: 0}, dict[str, int]),
            ({UUID(int=1)}, set[str | UUID]),
            ([b"a"], list[bytes | str]),
            (2**53 + 1, float),
            (timedelta(days=999_999, microseconds=1), timedelta),
            (Login(password="pw"), Login),
        ):
            with self.subTest(kind), self.assertRaises(InvalidPayload):
                await TestContext().submit(Queue[kind, Any]("jobs"), value)

    async def test_json_values_stand_for_a_declared_type_and_any_takes_all(self):
        ctx = TestContext()
        cases = [({"name": "Tom"}, Cat), ((1, 2), list[float]), ("2027-03-01", date), ({"at": NOON}, dict[str, Any])]
        for value, kind in cases:
            await ctx.submit(Queue[kind, Any]("jobs"), value)
        self.assertEqual(len(ctx.submitted), len(cases))

    async def test_a_step_keeps_an_infinity_beside_none_in_a_model(self):
        class Range(pydantic.BaseModel):
            low: Any
            high: Any

        self.assertEqual(await TestContext().step("range", Range, low=None, high=math.inf), Range(low=None, high=math.inf))

    async def test_keys_that_become_one_are_refused_except_in_a_checkpoint(self):
        for key, text in ((17, "17"), (-1.5, "-1.5"), (None, "null"), (False, "false"), (NOON.date(), "2027-03-01")):
            twins = {text: "old", key: "new"}
            self.assertRaisesRegex(TypeError, "would both arrive", encode, twins)
            self.assertEqual(decode(*encode([{key: 1}, {text: 2}])), [{text: 1}, {text: 2}])
            ctx = TestContext()
            await ctx.progress(checkpoint=twins)
            self.assertEqual(ctx.checkpoint, {text: "new"})

    async def test_a_checkpoint_does_not_follow_later_changes_of_the_saved_object(self):
        ctx, done = TestContext(checkpoint=1), {17: True}
        self.assertEqual(ctx.checkpoint, 1)
        await ctx.progress(checkpoint=done)
        done[18] = True
        self.assertEqual(ctx.checkpoint, {"17": True})

    async def test_a_handler_may_declare_a_recursive_alias(self):
        @worker("jobs")
        async def echo(ctx: Context[Json]):
            return ctx.data

        self.assertEqual(await echo(TestContext({"a": [{"b": [None]}]})), {"a": [{"b": [None]}]})
        with self.assertRaisesRegex(InvalidPayload, "nested too deeply"):
            await echo(TestContext(b"[" * 2_000 + b"]" * 2_000, attributes={"content-type": "application/json"}))

    def test_the_reader_of_deep_documents_agrees_with_json(self):
        def outcome(read, text):
            try:
                return repr(read(text))
            except ValueError:
                return "invalid"

        random = Random(0)
        for _ in range(3_000):
            text = list(' {"a": [1, [], {}, [[NaN], "]"]], "b" :{"c":null}} ')
            for _ in range(random.randrange(3)):
                text[random.randrange(len(text))] = random.choice(["", *'[]{},:" 1'])
            self.assertEqual(outcome(_loads_deep, "".join(text)), outcome(json.loads, "".join(text)), "".join(text))
