"""Parsers, codecs and the test context. No broker is needed."""

import inspect
import pickle
import unittest
from collections import Counter, OrderedDict, deque
from dataclasses import dataclass, field
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from enum import Enum
from typing import Any, Final, Generic, Literal, NamedTuple, TypeVar
from unittest import mock
from uuid import UUID

import danube_tasks
import pydantic
from danube_tasks import Client, Context, InvalidPayload, SyncClient, TaskFailed, testing, worker
from danube_tasks._message import attributes_of, topic_name, unix_ms
from danube_tasks._values.codec import decode, encode
from danube_tasks._values.duration import millis
from danube_tasks.testing import Parked, TestContext
from pydantic import BaseModel, Field
from support import HOME

T = TypeVar("T")
NOON = datetime(2027, 3, 1, 12, 0, 0, 5, UTC)


class Colour(Enum):
    RED = "red"


class Point(NamedTuple):
    day: date
    level: float


class Customer(BaseModel, strict=True):
    id: UUID = Field(alias="customerId")
    since: datetime
    credit: Decimal


@dataclass(frozen=True)
class Order:
    customer: Customer
    prices: dict[UUID, Decimal]
    counts: dict[int, tuple[Colour, ...]]
    kind: Literal["new", "repeat"] = "new"
    photo: bytes = b"\xff"
    within: timedelta = timedelta(hours=1.5)
    points: set[Point] = field(default_factory=set)
    previous: "Order | None" = None


@dataclass
class Page(Generic[T]):
    items: list[T]


CUSTOMER = Customer(customerId=UUID(int=7), since=NOON, credit=Decimal("0.10"))
ORDER = Order(
    CUSTOMER,
    {UUID(int=1): Decimal("12345678901234567890.10")},
    {3: (Colour.RED,)},
    points={Point(NOON.date(), 1)},
    previous=Order(CUSTOMER, {}, {}),
)


class Input(unittest.TestCase):
    def test_durations(self) -> None:
        texts = {"30s": 30, "5 min": 300, "1h30m": 5400, "1.5h": 5400, "2w": 1209600, "7D": 604800, "PT30S": 30, "P1DT1M": 86460}
        for text, seconds in {**texts, " 2 ": 2, "500ms": 0.5}.items():
            self.assertEqual(millis(text), 1000 * seconds, text)
        for bad in ("", "soon", "-1s", "1h30", "1,5h", "P", float("nan")):
            self.assertRaisesRegex(ValueError, "not a duration", millis, bad)
        for ambiguous in ("1M", "P1M", "2 months", "1y"):
            self.assertRaisesRegex(ValueError, "ambiguous.*months", millis, ambiguous)
        self.assertRaisesRegex(TypeError, "is a time, not a duration", millis, datetime(2030, 1, 1))

    def test_options_are_sent_in_the_form_that_brokers_store(self) -> None:
        for options, stored in (
            ({"rate": "10/s"}, "10/s"),
            ({"rate": "10/min"}, "10/60000ms"),
            ({"rate": "500 per 2 Hours"}, "500/7200000ms"),
            ({"rate": "0.5/s"}, "1/2000ms"),
            ({"priority": "HIGH"}, "high"),
            ({"keep": "once-more"}, "once_more"),
            ({"at": "1970-01-02"}, "86400000"),
            ({"at": "1970-01-01 02:00+01:00"}, "3600000"),
        ):
            self.assertEqual(list(attributes_of(options).values()), [stored])

    def test_relative_times_and_dates(self) -> None:
        with mock.patch("time.time", return_value=10_000):
            for moment, unix in {"now": 10_000, "-1h": 6400, "5 min ago": 9700, "+1s": 10_001, date(1970, 1, 2): 86400}.items():
                self.assertEqual(unix_ms(moment), 1000 * unix, moment)

    def test_likely_mistakes_are_named(self) -> None:
        self.assertRaisesRegex(TypeError, "not a time", unix_ms, 1.5)
        self.assertRaisesRegex(TypeError, "its `topic`", topic_name, worker("jobs")(lambda ctx: None))
        self.assertRaisesRegex(TypeError, "'n' must be text", attributes_of, {"attributes": {"n": 1}})
        attributes = {"x-danube-rate": "1/s", "x-danube-priorty": "urgent", "x-danube-deliver-at-ms": "1800000000"}
        with self.assertLogs("danube_tasks") as logs:
            for _ in range(2):
                self.assertEqual(attributes_of({"attributes": attributes}), attributes)
        self.assertRegex("\n".join(logs.output), "^.*mean 'x-danube-priority'.*\n.*in seconds.*$")

    def test_a_wrong_worker_is_refused_where_it_is_defined(self) -> None:
        for name, value in (("retries", -1), ("retries", 1.5), ("timeout", 0), ("backoff", -1), ("concurrency", 0)):
            self.assertRaisesRegex(ValueError, name, worker, "jobs", **{name: value})
        self.assertRaisesRegex(ValueError, "whole number", worker, "jobs", concurrency="8")
        self.assertRaisesRegex(TypeError, "name of its queue", worker, print)
        self.assertRaisesRegex(TypeError, "one argument", worker("jobs"), lambda x, y: x + y)
        self.assertRaisesRegex(TypeError, "yield", worker("jobs"), lambda ctx: (yield))


class Codec(unittest.TestCase):
    def test_typed_values_round_trip(self) -> None:
        for value in (ORDER, CUSTOMER, NOON, UUID(int=3), Decimal("1.10"), "123", b"123", None):
            self.assertEqual(decode(*encode(value), type(value)), value)
        self.assertEqual(decode(*encode(Page([NOON])), Page[datetime]), Page([NOON]))

    def test_pydantic_dataclasses_and_other_collections_round_trip(self) -> None:
        @pydantic.dataclasses.dataclass
        class Link:
            url: pydantic.HttpUrl

        for value, kind in (
            (Link("https://example.org"), Link),
            (deque([NOON]), deque[datetime]),
            (Counter([1, 1]), Counter[int]),
            (OrderedDict(at=NOON), OrderedDict[str, datetime]),
            (NOON, Final[datetime]),
        ):
            self.assertEqual(repr(decode(*encode(value), kind)), repr(value))

    def test_a_value_that_would_not_arrive_intact_is_refused(self) -> None:
        class Login(BaseModel):
            passwords: list[pydantic.SecretStr] = []
            salt: bytes = b"**********"

        for value, text in ((Login(passwords=["pw"]), "asterisks"), (Login(salt=b"\xff"), "base64"), (Login, "an instance")):
            self.assertRaisesRegex(TypeError, text, encode, value)
        self.assertEqual(decode(*encode(Login()), Login), Login())

    def test_a_mismatch_names_its_place(self) -> None:
        for value, kind, text in (
            ({"items": [1, "2"]}, Page[int], r"data.items\[1\] is not a valid int"),
            ({}, Page[int], "missing.*items"),
            ({}, Customer, "since"),
            (True, int, "got bool"),
            (1.5, int, "got float"),
            ("much", Decimal, "Decimal"),
        ):
            self.assertRaisesRegex(InvalidPayload, text, decode, *encode(value), kind)

    def test_the_content_type_decides_and_unlabelled_payloads_are_read_as_before(self) -> None:
        for payload, content_type, value in (
            (b"123", "application/octet-stream", b"123"),
            (b"123", "text/plain; charset=utf-8", "123"),
            (b"\xe4", "text/csv; charset=latin-1", "ä"),
            (b"123", "Application/JSON; charset=utf-8", 123),
            (b"123", "", 123),
            (b"hello", "", "hello"),
            (b"\xff", "", b"\xff"),
        ):
            self.assertEqual(decode(payload, content_type), value)
        self.assertRaises(InvalidPayload, decode, b"hello", "application/json")
        ctx = TestContext({"url": "a.png"}, attributes={"content-type": "image/png"})
        self.assertEqual((ctx.data, ctx.attributes["content-type"]), ({"url": "a.png"}, "image/png"))
        self.assertEqual(TestContext(checkpoint=b"123").checkpoint_bytes, b"123")

    def test_a_failure_can_cross_processes(self) -> None:
        self.assertEqual(pickle.loads(pickle.dumps(TaskFailed("text", type="KeyError"))).type, "KeyError")


class Handlers(unittest.TestCase):
    def test_a_handler_is_called_with_a_test_context(self) -> None:
        @worker("jobs")
        def approve(ctx: "Context[Order]") -> Any:
            ctx.progress("checking")
            if not ctx.resumed:
                ctx.park("may I?", checkpoint=1)
            return ctx.data, ctx.answer, ctx.request("prices", 7)

        first, second = TestContext(ORDER), TestContext(ORDER, answer="yes", replies={"prices": 3})
        self.assertRaisesRegex(Parked, "may I", approve, first)
        self.assertEqual((first.statuses, first.checkpoint), (["checking"], 1))
        self.assertEqual((approve(second), second.submitted[0].data), ((ORDER, "yes", 3), 7))


class Surface(unittest.TestCase):
    def test_the_blocking_client_has_the_same_methods(self) -> None:
        for name, method in vars(Client).items():
            if not name.startswith("_"):
                self.assertEqual(inspect.signature(getattr(SyncClient, name)).parameters, inspect.signature(method).parameters)

    def test_the_reference_has_every_public_name_and_argument(self) -> None:
        page = (HOME.parent / "docs/clients/python-api.md").read_text()
        names = {*danube_tasks.__all__, *testing.__all__, *danube_tasks.Options.__annotations__, *vars(Client), *vars(Context)}
        for function in (worker, TestContext, *(method for name, method in vars(Client).items() if name[0] != "_")):
            names |= inspect.signature(function).parameters.keys() - {"self"}
        self.assertEqual([name for name in names if name[0] != "_" and name not in page], [])
