"""A seeded generator of Python types, each with a value."""

import dataclasses
from collections import ChainMap, Counter, OrderedDict, abc, defaultdict, deque
from dataclasses import dataclass
from datetime import date, datetime, time, timedelta, timezone
from decimal import Decimal
from enum import Enum, Flag
from pathlib import PurePosixPath
from random import Random
from typing import Annotated, Any, Generic, Literal, NamedTuple, NewType, NotRequired, Optional, TypedDict, TypeVar
from uuid import UUID

import pydantic
from values_generated import FLOATS, INTEGERS, NOON, SPECIAL_FLOATS, TEXTS, Colour, Level, Name

T = TypeVar("T")
Nested = list["Nested"] | date


class Corner(Enum):
    ORIGIN = (0, 0)
    FIRST_DAY = date(1, 1, 1)


class Access(Flag):
    READ = 1
    WRITE = 2


class Port(int):
    pass


class Days(list[T]):
    pass


class Prices(dict[str, T]):
    pass


@dataclass
class Page(Generic[T]):
    items: list[T]


@dataclass
class Report(Page[date], Generic[T]):
    total: T


@dataclass
class Tree(Generic[T]):
    label: T
    children: "list[Tree[T]]"


@dataclass
class Calendar:
    days: Nested


class Pair(NamedTuple, Generic[T]):
    first: T
    day: date


class Entry(TypedDict, Generic[T]):
    item: T
    note: "NotRequired[str]"


class Reading(pydantic.BaseModel):
    at: datetime = pydantic.Field(alias="takenAt")
    level: float
    note: str
    counts: dict[int, int]


@dataclass
class Short:
    day: date


@dataclass
class Long:
    day: date
    hour: int = 0


# These types can be keys and items of sets, and a union of the first with the second is not ambiguous.
TEXTUAL = {
    str: TEXTS,
    Name: [Name("ann"), Name("")],
    NewType("Sku", str): ["a-1"],
    datetime: [NOON, datetime.max, NOON.astimezone(timezone(timedelta(minutes=-90)))],
    date: [date.min, NOON.date()],
    datetime | date: [NOON, NOON.date()],
    time: [time(1, 2, 3, 4)],
    UUID: [UUID(int=1), UUID(int=2**128 - 1)],
    Decimal: [Decimal("0.10"), Decimal("1E+40"), Decimal("-Infinity")],
    PurePosixPath: [PurePosixPath("/a/b")],
    Colour: [Colour.RED],
    Literal["new", "old"]: ["new", "old"],
}
NUMERIC = {
    int: INTEGERS,
    Port: [Port(80)],
    bool: [True, False],
    float: FLOATS,
    Level: [Level.HIGH],
    Access: [Access(0), Access.READ | Access.WRITE],
    timedelta: [timedelta(microseconds=-1), timedelta(days=9_999, microseconds=1)],
    Literal[1, True]: [1, True],
}
OTHERS = {
    bytes: [b"", b"\xff\0", b"17"],
    bytearray: [bytearray(b"\xff")],
    Corner: list(Corner),
    Counter[int]: [Counter([1, 1, 2])],
    Calendar: [Calendar([[[date.min], []], date.max])],
    Long | Short: [Short(date.min), Long(date.min)],
}


@dataclass
class Generated:
    kind: Any
    make: abc.Callable[[], Any]


class TypedCase:
    """A `kind` and a `value`. If it `is_portable`, TypeScript can send the value back."""

    def __init__(self, seed: int, is_portable: bool) -> None:
        self._random = Random(seed)
        self._floats = FLOATS if is_portable else FLOATS + SPECIAL_FLOATS
        generated = self._any(3)
        self.kind, self.value = generated.kind, generated.make()

    def _one_of(self, table: dict[Any, list[Any]]) -> Generated:
        kind = self._random.choice(list(table))
        return Generated(kind, lambda: self._random.choice(table[kind]))

    def _leaf(self) -> Generated:
        choose = self._random.choice
        reading = Reading(takenAt=NOON, level=choose(self._floats), note=choose(TEXTS), counts={17: choose(INTEGERS)})
        return self._one_of(choose([TEXTUAL, NUMERIC, OTHERS, {float: self._floats, Reading: [reading]}]))

    def _any(self, depth: int) -> Generated:
        random = self._random
        if not depth or random.random() < 0.1:
            return self._leaf()
        first, second = self._any(depth - 1), self._any(depth - 1)
        key, text, number = self._one_of(TEXTUAL | NUMERIC), self._one_of(TEXTUAL), self._one_of(NUMERIC)
        item, make = first.kind, first.make

        def several(of: Generated = first) -> list[Any]:
            return [of.make() for _ in range(random.randrange(3))]

        def entries() -> dict[Any, Any]:
            return {name: make() for name in several(key)}

        record = dataclasses.make_dataclass("Record", [("first", item), ("second", second.kind)])
        # TypeScript sends 1.0 back as 1, which the first member that can read it gets.
        scalar = number.kind | Decimal if text.kind is Decimal else text.kind | number.kind
        shapes = [
            (list[item], several),
            (abc.Sequence[item], several),
            (deque[item], lambda: deque(several())),
            (Days[item], lambda: Days(several())),
            (tuple[item, ...], lambda: tuple(several())),
            (tuple[item, second.kind], lambda: (make(), second.make())),
            (set[key.kind], lambda: set(several(key))),
            (frozenset[key.kind], lambda: frozenset(several(key))),
            (dict[key.kind, item], entries),
            (OrderedDict[key.kind, item], lambda: OrderedDict(entries())),
            (defaultdict[key.kind, item], lambda: defaultdict(None, entries())),
            (ChainMap[key.kind, item], lambda: ChainMap(entries())),
            (Prices[item], lambda: Prices(tea=make())),
            (Optional[item], lambda: random.choice([None, make()])),  # noqa: UP045
            (Annotated[item, "note"], make),
            (scalar | list[item], lambda: random.choice([text.make, number.make, several])()),
            (record, lambda: record(make(), second.make())),
            (Page[item], lambda: Page(several())),
            (Report[item], lambda: Report([date.min], make())),
            (Tree[item], lambda: Tree(make(), [Tree(make(), [Tree(make(), [])])])),
            (Pair[item], lambda: Pair(make(), date.min)),
            (Entry[item], lambda: {"item": make()}),
        ]
        return Generated(*random.choice(shapes))


def describe_typed(value: Any) -> str:
    """Returns the class and the content of every part, in an order that does not depend on hashes."""
    if dataclasses.is_dataclass(value) or isinstance(value, pydantic.BaseModel):
        content = describe_typed(vars(value))
    elif isinstance(value, abc.Mapping):
        content = ", ".join(sorted(f"{describe_typed(key)}: {describe_typed(item)}" for key, item in value.items()))
    elif isinstance(value, list | tuple | deque | abc.Set):
        content = ", ".join((sorted if isinstance(value, abc.Set) else list)(map(describe_typed, value)))
    else:
        content = value.isoformat() if isinstance(value, datetime) else ascii(value)
    return f"{type(value).__name__}({content})"
