"""A handler gets the value that its step has returned, with the step's options, or else a warning."""

import itertools
import json
import threading
import unittest
from collections import Counter
from dataclasses import dataclass, field
from enum import StrEnum
from functools import partial, wraps
from pathlib import Path
from typing import Any, TypeVar

from danube_tasks import InvalidPayload, Queue, StepFailed, step, worker, workflow
from danube_tasks._values.changes import warn_of_change
from danube_tasks._values.codec import JSON, encode
from danube_tasks._workers.outcome import of_return
from danube_tasks.testing import TestContext
from pydantic import BaseModel, Field, PrivateAttr, RootModel, field_serializer, field_validator

T = TypeVar("T")
LETTERS = "hgfedcba"


@dataclass
class Price:
    euros: int


@dataclass
class Discounted(Price):
    percent: int = 50


@dataclass(frozen=True)
class Taxed:
    euros: int

    def __post_init__(self):
        object.__setattr__(self, "euros", self.euros * 12 // 10)


@dataclass
class Basket:
    prices: list[Taxed]
    lines: list[str] = field(default_factory=list)

    def __post_init__(self):
        self.lines.append("fee")


@dataclass
class Doubled:
    euros: int

    def __init__(self, euros):
        self.euros = 2 * euros


@dataclass
class Derived:
    euros: int

    def __post_init__(self):
        self.euros *= 2
        self.cents = 100 * self.euros


@dataclass
class Normalized:
    path: str
    share: float = 1

    def __post_init__(self):
        self.path = Path(self.path)


@dataclass
class Line:
    cents: int
    seen: int = 0

    def __post_init__(self):
        self.seen += 1


@dataclass
class Cart:
    lines: list

    def __post_init__(self):
        self.lines = [Line(**line) if isinstance(line, dict) else line for line in self.lines]


@dataclass
class Folder:
    path: str

    def __post_init__(self):
        self.path = Path(self.path) / "in"


@dataclass
class Locked:
    euros: int

    def __post_init__(self):
        self.lock = threading.Lock()


@dataclass
class Sale:
    items: list[Locked]

    def __post_init__(self):
        for item in self.items:
            item.euros -= 1


class Cents(BaseModel):
    amount: int

    @field_validator("amount")
    @classmethod
    def in_cents(cls, amount):
        return 100 * amount


class Model(BaseModel):
    members: set[str] = set()


class Submodel(Model):
    pass


class Outer(BaseModel):
    inner: Model


class Tags(set[str]):
    pass


class Status(StrEnum):
    PAID = "paid"


def returning(value, kind=None):
    def function():
        return value

    if kind is not None:
        function.__annotations__["return"] = kind
    return function


class ValueCase(unittest.TestCase):
    def setUp(self):
        warn_of_change.cache_clear()

    def received(self, value, kind=None, decorator=workflow):
        """Returns what a `def` handler gets in a replay, after checking that an `async def` gets the same in its first run."""
        got = []

        async def awaiting(ctx):
            got.append(await ctx.step("quote", returning(value, kind)))

        def blocking(ctx):
            got.append(ctx.step("quote", returning(value, kind)))

        TestContext().run_sync(decorator("jobs")(awaiting))
        self.ctx = TestContext()
        self.ctx.run_sync(decorator("jobs")(blocking), replay=True)
        self.assertEqual(got[0], got[1])
        return got[1]

    def warning_of(self, value, kind=None, decorator=workflow):
        with self.assertLogs("danube_tasks", "WARNING") as logs:
            self.received(value, kind, decorator)
        (warning,) = logs.output
        return warning


class Constructors(ValueCase):
    def test_a_dataclass_is_not_changed_again(self):
        for decorator in (workflow, worker):
            for value, kind in (
                (Taxed(100), Taxed),
                (Basket([Taxed(100)]), Basket | None),
                ({"a": Doubled(1)}, dict[str, Doubled]),
            ):
                with self.subTest(kind), self.assertNoLogs("danube_tasks"):
                    self.assertEqual(self.received(value, kind, decorator), value)
                    self.assertEqual(self.ctx.steps[0].content_type, "application/json; fields=final")

    def test_other_values_are_not_marked(self):
        for value, kind, expected in (
            (Price(1), Price, Price(1)),
            (Normalized("a/b"), Normalized, Normalized("a/b")),
            ({"euros": 100}, Taxed, Taxed(100)),
            (Outer(inner=Model()), Outer, Outer(inner=Model())),
        ):
            with self.subTest(kind), self.assertNoLogs("danube_tasks"):
                self.assertEqual((self.received(value, kind), self.ctx.steps[0].content_type), (expected, JSON))

    def test_an_entry_without_the_mark_replays_as_it_first_ran(self):
        self.received(Taxed(100), Taxed)
        self.assertEqual(self.ctx.steps[0].value, {"euros": 120})
        self.ctx._store.entries[0].content_type = JSON
        self.assertEqual(self.ctx.run_sync(workflow("jobs")(lambda ctx: ctx.step("quote", returning(None, Taxed)).euros)), 144)

    def test_a_change_that_remains_is_reported_once(self):
        for value, kind, changed in (([Cents(amount=1)], list[Cents], "Cents.amount"), (Derived(1), Derived, "Derived.cents")):
            self.assertIn(f'step "quote" returns a value whose `{changed}` changes', self.warning_of(value, kind))

    def test_a_lost_subclass_is_reported_once(self):
        self.assertIn("a Discounted, which arrives as a Price", self.warning_of(Discounted(100), Price))
        self.assertIn("a Submodel, which arrives as a Model", self.warning_of(Outer(inner=Submodel()), Outer, worker))
        with self.assertNoLogs("danube_tasks"):
            self.assertEqual(self.received(Discounted(100), Discounted | Price), Discounted(100))

    def test_changed_data_of_a_child_is_reported(self):
        handler = workflow("jobs")(lambda ctx: ctx.spawn("pay", Queue[Taxed, None]("payments"), Taxed(100)).number)
        with self.assertLogs("danube_tasks", "WARNING") as logs:
            TestContext().run_sync(handler)
        self.assertEqual([("sends a value whose `Taxed.euros` changes" in line) for line in logs.output], [True])

    def test_a_conversion_is_not_undone(self):
        self.assertIn("`Line.seen` changes", self.warning_of(Cart([Line(5)]), Cart))
        self.assertEqual((self.received(Cart([Line(5)]), Cart).lines[0].cents, self.ctx.steps[0].content_type), (5, JSON))
        self.assertIn("`Folder.path` changes", self.warning_of(Folder("a"), Folder))
        self.assertIsInstance(self.received(Folder("a"), Folder).path, Path)

    def test_a_value_that_loses_a_class_is_not_marked(self):
        self.assertIn("a Price in a field that does not declare it", self.warning_of((Taxed(100), Price(1)), tuple[Taxed, Any]))
        self.assertEqual(self.ctx.steps[0].content_type, JSON)

    def test_a_dict_beside_an_instance_goes_through_the_constructor(self):
        with self.assertLogs("danube_tasks", "WARNING"):
            self.assertEqual(self.received([Taxed(100), {"euros": 100}], list[Taxed])[1], Taxed(100))

    def test_nested_objects_are_restored_without_a_copy(self):
        with self.assertNoLogs("danube_tasks"):
            self.assertEqual(self.received(Sale([Locked(10)]), Sale).items[0].euros, 9)

    def test_a_step_constructs_its_value_once_more(self):
        @dataclass
        class Invoice:
            euros: int
            number: int = field(init=False)

            def __post_init__(self):
                self.number = next(numbers)
                self.euros *= factor

        def issue() -> Invoice:
            return Invoice(1)

        async def awaiting(ctx):
            return [(await ctx.step("issue", issue)).number for _ in range(3)]

        def blocking(ctx):
            return [ctx.step("issue", issue).number for _ in range(3)]

        for decorator, handler, factor in itertools.product((workflow, worker), (awaiting, blocking), (1, 2)):
            numbers = itertools.count(1)
            self.assertEqual(TestContext().run_sync(decorator("jobs")(handler)), [1, 3, 5], factor)

    def test_a_validator_that_refuses_a_value_runs_once(self):
        calls = []

        @dataclass
        class Once:
            def __post_init__(self):
                calls.append(self)
                if len(calls) > 1:
                    raise ValueError("again")

        with self.assertRaisesRegex(InvalidPayload, "does not fit the return annotation.*again"):
            TestContext().run_sync(workflow("jobs")(lambda ctx: ctx.step("once", returning(Once(), Once))))
        self.assertEqual(len(calls), 2)

    def test_a_sender_without_a_type_runs_no_constructor(self):
        calls = []

        @dataclass
        class Counted:
            def __post_init__(self):
                calls.append(self)

        value = Counted()
        TestContext(value).signal("go", value)
        of_return(value, False, True)
        TestContext().run_sync(workflow("jobs")(lambda ctx: ctx.spawn("child", "other", value).number))
        self.assertEqual(len(calls), 1)


class PlainData(ValueCase):
    def test_a_type_that_is_lost_without_an_annotation_is_reported(self):
        for value, lost in ((Status.PAID, "Status"), (Counter("a"), "Counter"), ((1, 2), "tuple"), ([1, Price(1)], "Price")):
            self.assertIn(f"returns a {lost}, but the handler gets plain JSON data", self.warning_of(value))

    def test_a_type_variable_is_no_annotation(self):
        for value, kind in ((Price(1), T), ([Discounted(1)], list[T])):
            self.assertIn("annotate its function without a type variable", self.warning_of(value, kind))


class Sets(ValueCase):
    def test_a_set_is_recorded_in_the_order_in_which_it_is_iterated(self):
        with self.assertNoLogs("danube_tasks"):
            for members in (set(LETTERS), {8, 1}):
                self.assertEqual(list(self.received(members, set)), json.loads(self.ctx.steps[0].payload))
            model = self.received(Outer(inner=Model(members=set(LETTERS))), Outer)
        self.assertEqual([list(model.inner.members), self.ctx.steps[0].value["inner"]["members"]], [sorted(LETTERS)] * 2)

    def recorded(self, value, kind=None, decorator=workflow):
        ctx = TestContext()
        ctx.run_sync(decorator("jobs")(lambda ctx: bool(ctx.step("quote", returning(value, kind)))))
        return json.loads(ctx.steps[0].payload)

    def test_nested_sets_are_recorded_in_that_order_too(self):
        class Aliased(BaseModel):
            model_config = {"serialize_by_alias": True}
            groups: dict[int, list[set[int]]] = Field(alias="Groups")

        nested = {frozenset({8, 1}), frozenset({2})}
        for value, kind, expected in (
            (nested, set[frozenset[int]], [[1, 8], [2]]),
            (RootModel[set[frozenset[int]]](nested), RootModel[set[frozenset[int]]], [[1, 8], [2]]),
            (Aliased(Groups={1: [{8, 1}]}), Aliased, {"Groups": {"1": [[1, 8]]}}),
        ):
            self.assertEqual(self.recorded(value, kind), expected)

    def test_other_payloads_keep_the_order_of_a_set(self):
        members = {8, 1}
        self.assertEqual(list(members), [8, 1])
        self.assertEqual(self.recorded(members, set[int], worker), [8, 1])
        for value in (members, RootModel[set[int]](members)):
            self.assertEqual(json.loads(encode(value)[0]), [8, 1])

    def test_an_order_of_the_application_is_kept(self):
        class Descending(set):
            def __iter__(self):
                return iter(sorted(super().__iter__(), reverse=True))

        class Ranked(BaseModel):
            ranks: set[int]

            @field_serializer("ranks")
            def descending(self, ranks):
                return sorted(ranks, reverse=True)

        self.assertEqual(self.recorded(Descending({1, 2, 8}), set[int]), [8, 2, 1])
        self.assertEqual(self.recorded(Ranked(ranks={1, 2, 8}), Ranked), {"ranks": [8, 2, 1]})

    def test_a_model_is_not_copied(self):
        closed = []

        class Handle:
            def __del__(self):
                closed.append(True)

        class Connected(Model):
            _handle: Any = PrivateAttr(None)

        model = Connected(members=set(LETTERS))
        model._handle = Handle()
        encode(model)
        self.assertEqual(self.recorded(model, Connected), {"members": sorted(LETTERS)})
        self.assertEqual((closed, type(model.members)), ([], set))

    def test_a_set_that_is_not_sorted_is_reported(self):
        self.assertIn("a Tags, whose order differs", self.warning_of(Tags(LETTERS), Tags))
        self.assertIn("a set, whose order differs", self.warning_of(Model(members=set(LETTERS)), Model, worker))
        with self.assertNoLogs("danube_tasks"):
            self.received({8, 1}, set[int], worker)


class Options(unittest.TestCase):
    def test_options_that_a_wrapper_hides_are_reported_before_the_effect(self):
        warnings_at_effect = []

        @step(retries=0)
        def pay():
            warnings_at_effect.append(len(logs.output))
            raise OSError

        with self.assertLogs("danube_tasks", "WARNING") as logs, self.assertRaises(StepFailed):
            TestContext().run_sync(workflow("jobs", retries=1)(lambda ctx: ctx.step("hidden", lambda: pay())))
        self.assertIn('step "hidden" calls `pay` indirectly, so its `@step` options do not apply', logs.output[0])
        self.assertEqual(warnings_at_effect[0], 1)

    def test_a_strict_function_does_not_run_in_an_ordinary_step(self):
        payments = []
        pay = step(strict=True)(payments.append)
        with self.assertRaisesRegex(StepFailed, "calls the strict `append` indirectly"):
            TestContext().run_sync(workflow("jobs")(lambda ctx: ctx.step("pay", lambda: pay(1))))
        TestContext().run_sync(workflow("jobs")(lambda ctx: ctx.step("pay", step(strict=True)(lambda: pay(2)))))
        self.assertEqual(payments, [2])

    def test_options_that_apply_or_are_overridden_are_not_reported(self):
        @step(retries=0)
        async def pay():
            return 1

        for function in (pay, partial(pay), step(retries=3)(pay), wraps(pay)(lambda: pay()), step(retries=0)(lambda: pay())):
            with self.assertNoLogs("danube_tasks"):
                self.assertEqual(TestContext().run_sync(workflow("jobs")(lambda ctx, f=function: ctx.step("pay", f))), 1)
