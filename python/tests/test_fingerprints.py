"""The fingerprints of arguments that are not plain JSON data, and of functions."""

import unittest
from dataclasses import dataclass
from functools import cache, partial

from danube_tasks import step
from danube_tasks._steps.fingerprint import fingerprint_of
from danube_tasks._steps.targets import target_of
from pydantic import BaseModel, HttpUrl
from sqlalchemy import create_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column


class Person:
    def __init__(self, name):
        self.name = name


@dataclass(slots=True)
class Node:
    name: str
    links: object = None


class Model(BaseModel):
    name: str


def with_shared_nodes(name):
    node = None
    for _ in range(45):
        node = Node("inner", [node, node])
    return Node(name, node)


def with_a_cycle(name):
    node = Node(name)
    node.links = node
    return node


class Arguments(unittest.TestCase):
    def test_different_items_have_different_fingerprints(self):
        makers = {
            "object": Person,
            "slots": Node,
            "model": lambda name: Model(name=name),
            "url": lambda name: HttpUrl(f"https://example.com/{name}"),
            "shared": with_shared_nodes,
            "cycle": with_a_cycle,
            "long": lambda name: [*range(100_000), name],
            "wide": lambda name: {"name": name, **{number: list(range(99)) for number in range(99)}},
        }
        for kind, make in makers.items():
            with self.subTest(kind):
                self.assertEqual(fingerprint_of([make("a")]), fingerprint_of([make("a")]))
                self.assertNotEqual(fingerprint_of([make("a")]), fingerprint_of([make("b")]))

    def test_an_object_beside_data_does_not_count(self):
        self.assertEqual(fingerprint_of([Person("a"), 7]), fingerprint_of([7]))

    def test_a_lazy_field_is_not_loaded(self):
        loads = []

        @dataclass(init=False)
        class Row:
            lines: object = property(loads.append)

        self.assertNotEqual(fingerprint_of([Row()]), "")
        self.assertEqual(loads, [])

    def test_a_row_counts_by_its_primary_key_after_it_has_expired(self):
        class Base(DeclarativeBase):
            pass

        class Row(Base):
            __tablename__ = "rows"
            id: Mapped[int] = mapped_column(primary_key=True)

        engine = create_engine("sqlite://")
        self.addCleanup(engine.dispose)
        Base.metadata.create_all(engine)
        with Session(engine) as session:
            row = Row(id=7)
            session.add(row)
            session.commit()
        self.assertEqual(fingerprint_of([row]), fingerprint_of([[7]]))


class Targets(unittest.TestCase):
    def test_a_lambda_counts_by_the_words_in_its_code(self):
        names = []
        target = target_of(lambda: [Node(name.strip("-"), links=1) for name in names])
        self.assertEqual(target, "['-', 'Node', 'links', 'names', 'strip']")

    def test_wrappers_do_not_count(self):
        for function in (with_a_cycle, lambda: Person("a")):
            wrapped = cache(partial(step(retries=1)(function)))
            self.assertEqual(target_of(wrapped), target_of(function))
