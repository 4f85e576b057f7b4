"""Pydantic types in a call that names its queue. No broker is needed."""

import json
import math
import unittest
from datetime import UTC, datetime
from typing import Any, Generic, TypeVar

from danube_tasks import InvalidPayload, Queue, TaskId
from danube_tasks._queue import resolve
from danube_tasks._steps.entries import value_step
from danube_tasks._task_id import expected_of
from danube_tasks._values.codec import encode
from fastapi import FastAPI
from fastapi.testclient import TestClient
from pydantic import AwareDatetime, BaseModel, Field, HttpUrl, JsonValue, field_serializer

T = TypeVar("T")


class Animal(BaseModel):
    name: str


class Dog(Animal):
    breed: str


class Page(BaseModel, Generic[T]):
    items: list[T]


class Zoo(BaseModel):
    cages: dict[str, list[Animal]]


class Sample(BaseModel):
    value: Any
    parts: list["Sample"] = []
    parent: Any = Field(None, exclude=True)


class Standard(Sample, ser_json_inf_nan="null"):
    pass


class Exact(Sample, ser_json_inf_nan="constants"):
    pass


class Blanked(Sample):
    @field_serializer("value", when_used="json")
    def blank(self, value: Any) -> None:
        return None


def check(kind: Any, data: Any) -> None:
    resolve(Queue[kind, Any]("queue"), data, {})


class Models(unittest.TestCase):
    def test_nan_in_an_untyped_field_is_null_by_a_queues_name_and_refused_by_its_type(self) -> None:
        sample = Sample(value=[math.nan])
        with self.assertRaisesRegex(InvalidPayload, "would arrive as None.*ser_json_inf_nan"):
            check(list[Sample], [sample])
        resolve("queue", sample, {})
        self.assertEqual(encode(sample)[0], b'{"value": [null], "parts": []}')
        for kind in (Standard, Blanked, Exact):
            check(kind, kind(value=[math.nan, None]))
        self.assertEqual(encode(Exact(value=math.nan))[0], b'{"value": NaN, "parts": []}')

    def test_nan_in_an_untyped_field_of_a_step_is_kept_unless_the_model_says_otherwise(self) -> None:
        sample = Sample(value={"a": [math.nan, None]}, parts=[Sample(value=-math.inf)])
        sample.parts[0].parent = sample
        expected = b'{"value": {"a": [NaN, null]}, "parts": [{"value": -Infinity, "parts": []}]}'
        self.assertEqual(value_step("a", sample).value, expected)
        for kind in (Standard, Blanked):
            self.assertIsNone(json.loads(value_step("a", kind(value=math.nan)).value)["value"])

    def test_a_typed_id_is_a_parameter_of_a_fastapi_route(self) -> None:
        app = FastAPI()

        @app.get("/tasks/{task}")
        def read(task: TaskId[Animal], other: TaskId[Dog], plain: TaskId) -> list[str]:
            return [task, plain, *(expected_of(each).result_type().__name__ for each in (task, other))]

        response = TestClient(app).get("/tasks/jobs@1?other=jobs@2&plain=jobs@3")
        self.assertEqual(response.json(), ["jobs@1", "jobs@3", "Animal", "Dog"])

    def test_a_nested_subclass_is_refused(self) -> None:
        check(Zoo, Zoo(cages={"a": [Animal(name="Rex")]}))
        with self.assertRaisesRegex(InvalidPayload, r"data.cages\['a'\]\[0\] is a Dog"):
            check(Zoo, Zoo(cages={"a": [Dog(name="Rex", breed="pug")]}))

    def test_a_generic_model_needs_no_arguments_where_it_is_built(self) -> None:
        check(Page[Animal], Page(items=[Animal(name="Rex")]))

    def test_types_that_are_no_models_are_validated(self) -> None:
        check(list[HttpUrl], [HttpUrl("https://example.org")])
        check(AwareDatetime, datetime(2027, 1, 1, tzinfo=UTC))
        check(dict[str, JsonValue], {"a": [1, {"b": None}]})
        with self.assertRaises(InvalidPayload):
            check(HttpUrl, "no address")
        with self.assertRaisesRegex(InvalidPayload, "timezone"):
            check(AwareDatetime, "2027-01-01T00:00:00")
