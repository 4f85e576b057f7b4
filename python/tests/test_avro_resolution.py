"""What a reader's version makes of an Avro payload, without a broker."""

import io
import json
import math
import unittest
from datetime import UTC, date, datetime, time
from decimal import Decimal
from types import SimpleNamespace
from typing import Any
from uuid import UUID

import fastavro
from danube_tasks._values.schema import Schema, compile_schema, resolved

DATE = {"type": "int", "logicalType": "date"}
MILLIS = {"type": "long", "logicalType": "timestamp-millis"}
MICROS = {"type": "long", "logicalType": "timestamp-micros"}
MONEY = {"type": "bytes", "logicalType": "decimal", "precision": 9, "scale": 2}
UUID_TEXT = {"type": "string", "logicalType": "uuid"}
NOON = datetime(2027, 3, 1, 12, tzinfo=UTC)


def record(name: str, *fields: dict[str, Any], **others: Any) -> dict[str, Any]:
    return {"type": "record", "name": name, "fields": list(fields), **others}


def field(name: str, kind: Any, **others: Any) -> dict[str, Any]:
    return {"name": name, "type": kind, **others}


def enum(*symbols: str, **others: Any) -> dict[str, Any]:
    return {"type": "enum", "name": "Color", "symbols": list(symbols), **others}


def fixed(name: str, size: int, **others: Any) -> dict[str, Any]:
    return {"type": "fixed", "name": name, "size": size, **others}


def schema(definition: Any, version: int) -> Schema:
    text = json.dumps(definition).encode()
    found = SimpleNamespace(schema_id=1, version=version, subject="s", schema_type="avro", definition=text, references={})
    return compile_schema(found)


def read(writer: Any, value: Any, reader: Any) -> Any:
    """A tuple in `value` names the branch of a union."""
    output = io.BytesIO()
    fastavro.schemaless_writer(output, writer, value)
    return resolved(schema(writer, 1), schema(reader, 2)).decode(output.getvalue())


class Writing(unittest.TestCase):
    def test_bytes_select_a_binary_branch_before_an_array(self) -> None:
        longs = {"type": "array", "items": "long"}
        nested = record("R", field("a", fixed("F", 2)), field("b", {"type": "map", "values": [longs, "F"]}))
        for definition, value in (
            ([longs, "bytes"], b"ab"),
            ([longs, "bytes"], b""),
            ([longs, "bytes"], [1, 2]),
            ([longs, "bytes"], []),
            (nested, {"a": b"ab", "b": {"key": b"cd"}}),
        ):
            with self.subTest(definition=definition, value=value):
                written = schema(record("Root", field("value", definition)), 1)
                self.assertEqual(written.decode(written.encode({"value": value})), {"value": value})

    def test_the_text_nan_is_no_number(self) -> None:
        for union in (["double", "string"], ["string", "double"]):
            written = schema({"type": "array", "items": union}, 1)
            values = ["NaN", math.nan, "-Infinity", -math.inf]
            self.assertEqual(repr(written.decode(written.encode(values))), repr(values))


class Resolution(unittest.TestCase):
    def check(self, writer: Any, value: Any, reader: Any, expected: Any) -> None:
        with self.subTest(writer=writer, reader=reader):
            self.assertEqual(repr(read(writer, value, reader)), repr(expected))

    def refuses(self, writer: Any, value: Any, reader: Any, reason: str) -> None:
        with self.assertRaisesRegex(ValueError, f"version 1 cannot be read as version 2 of schema `s`: .*{reason}"):
            read(writer, value, reader)

    def test_promotions(self) -> None:
        for writer, value, reader, expected in (
            ("int", 7, "long", 7),
            ("int", 7, "double", 7.0),
            ("long", 2**24 + 1, "float", float(2**24)),
            ("long", 2**24 + 1, "double", float(2**24 + 1)),
            ("float", 0.5, "double", 0.5),
            ("string", "é", "bytes", "é".encode()),
            ("bytes", b"a", "string", "a"),
            ({"type": "array", "items": "int"}, [1], {"type": "array", "items": ["null", "double"]}, [1.0]),
            ({"type": "map", "values": "string"}, {"k": "v"}, {"type": "map", "values": "bytes"}, {"k": b"v"}),
        ):
            self.check(writer, value, reader, expected)
        self.refuses("long", 1, "int", "has the type long")
        self.refuses("bytes", b"\xff", "string", "utf-8")

    def test_a_union_prefers_the_same_type_to_a_promotion(self) -> None:
        for writer, value, reader, expected in (
            ("long", 2**53 + 1, ["double", "long"], 2**53 + 1),
            (["float", "long"], ("long", 2**53 + 1), ["double", "long"], 2**53 + 1),
            (["int", "long"], ("int", 1), ["double", "long"], 1.0),
            (["string", "bytes"], b"\xff", ["string", "bytes"], b"\xff"),
            (["bytes", "string"], "a", ["bytes", "string"], "a"),
            (["bytes", "string"], b"a", "string", "a"),
            (["null", "int"], None, ["long", "null"], None),
        ):
            self.check(writer, value, reader, expected)

    def test_a_branch_that_the_reader_lacks_fails_only_its_own_values(self) -> None:
        self.check(["null", "int", "string"], 1, "long", 1)
        self.check(["string", "null"], None, ["null", "int"], None)
        self.refuses(["null", "int", "string"], None, "long", "has the type null")
        self.refuses(["null", "string"], "a", ["null", "int"], "has the type string")
        self.refuses("int", 1, [], "has the type int")

    def test_named_types_match_by_kind_and_then_by_the_closest_name(self) -> None:
        def item(name: str, origin: str, **others: Any) -> dict[str, Any]:
            return record(name, field("origin", "string", default=origin), **others)

        self.check(record("b.Item"), {}, [item("a.Item", "a"), item("b.Item", "b")], {"origin": "b"})
        self.check(record("c.Item"), {}, [item("a.Item", "a"), item("b.Item", "b")], {"origin": "a"})
        self.check(record("b.Old"), {}, [item("a.Old", "a"), item("b.New", "b", aliases=["Old"])], {"origin": "b"})
        self.check(
            [record("a.Item"), record("b.Item")], ("b.Item", {}), [item("a.Item", "a"), item("b.Item", "b")], {"origin": "b"}
        )
        self.refuses(record("Old"), {}, record("New"), "has the type Old")
        self.refuses(fixed("Color", 1), b"a", enum("a"), "has the type Color")
        self.refuses(fixed("Hash", 1), b"a", fixed("Hash", 2), "has the type Hash")

    def test_fields_are_renamed_skipped_and_put_in_the_order_of_the_reader(self) -> None:
        writer = record("R", field("gone", enum("red")), field("name", "string"), field("id", "long"), field("color", "Color"))
        reader = record("R", field("color", enum("red")), field("id", "long"), field("customer", "string", aliases=["name"]))
        value = {"gone": "red", "name": "Ann", "id": 1, "color": "red"}
        self.check(writer, value, reader, {"color": "red", "id": 1, "customer": "Ann"})

    def test_a_skipped_union_is_read_by_its_own_branches(self) -> None:
        union = [record("New", field("a", "string"), aliases=["Old"]), record("Old", field("b", "int"))]
        writer = record("R", field("gone", union), field("id", "long"))
        self.check(writer, {"gone": {"b": 7}, "id": 1}, record("R", field("id", "long")), {"id": 1})

    def test_the_name_of_a_field_comes_before_its_aliases(self) -> None:
        writer = record("R", field("old", "int"), field("new", "int"))
        value = {"old": 1, "new": 2}
        self.check(writer, value, record("R", field("new", "int", aliases=["old"])), {"new": 2})
        self.check(writer, value, record("R", field("x", "int", aliases=["new", "old"])), {"x": 2})
        self.check(writer, value, record("R", field("old", "int"), field("x", "int", aliases=["old"])), {"old": 1, "x": 1})

    def test_defaults_are_values_of_their_type(self) -> None:
        inner = record("Inner", field("day", DATE), field("n", "double", default=1))
        for kind, default, expected in (
            ("bytes", "\u00ff", b"\xff"),
            (fixed("Two", 2), "\u0000\u00ff", b"\x00\xff"),
            ("double", 1, 1.0),
            ("float", 0.1, 0.10000000149011612),
            (DATE, 1, date(1970, 1, 2)),
            (MONEY, "\u0004\u00e2", Decimal("12.50")),
            (UUID_TEXT, str(UUID(int=1)), UUID(int=1)),
            (["null", "string"], None, None),
            (["bytes", "null"], "a", b"a"),
            ({"type": "map", "values": {"type": "array", "items": DATE}}, {"k": [0]}, {"k": [date(1970, 1, 1)]}),
            (inner, {"day": 0}, {"day": date(1970, 1, 1), "n": 1.0}),
            (enum("red", "blue"), "blue", "blue"),
        ):
            self.check(record("R"), {}, record("R", field("x", kind, default=default)), {"x": expected})
        self.refuses(record("R"), {}, record("R", field("x", ["null", "int"])), "lacks the field `x` of R, and it has no default")

    def test_the_default_of_a_union_may_match_a_later_branch(self) -> None:
        self.check(record("R"), {}, record("R", field("x", ["double", "null"], default=None)), {"x": None})
        self.check(record("R"), {}, record("R", field("x", ["null", "bytes"], default="a")), {"x": b"a"})

    def test_a_default_at_the_edge_of_its_type(self) -> None:
        for kind, default, expected in (
            (UUID_TEXT, "", ""),
            (MILLIS, 2**63 - 1, 2**63 - 1),
            ([MILLIS, "double"], 2**63 - 1, 2**63 - 1),
            ({"type": "array", "items": DATE}, [0, -(2**31)], [date(1970, 1, 1), -(2**31)]),
            ("double", "INF", math.inf),
            ("float", "-INF", -math.inf),
            (["double", "string"], "INF", math.inf),
            ("float", 1e39, math.inf),
            (["float", "double"], -1e39, -math.inf),
            (["int", "double"], 1.0, 1.0),
            (["int", "double"], 2**31, float(2**31)),
        ):
            self.check(record("R"), {}, record("R", field("x", kind, default=default)), {"x": expected})

    def test_the_expansion_of_defaults_is_bounded(self) -> None:
        def doubling(depth: int) -> dict[str, Any]:
            if depth == 0:
                return record("L0")
            return record(f"L{depth}", field("a", doubling(depth - 1), default={}), field("b", f"L{depth - 1}", default={}))

        self.check(record("R"), {}, record("R", field("x", doubling(1), default={})), {"x": {"a": {}, "b": {}}})
        for kind in (doubling(40), [doubling(40), {"type": "map", "values": "int"}]):
            self.refuses(record("R"), {}, record("R", field("x", kind, default={})), "`x` of R.*more than 100,000 steps")
        endless = record("Loop", field("next", ["Loop", {"type": "map", "values": "int"}], default={}))
        self.refuses(record("R"), {}, record("R", field("x", endless, default={})), "nested too deeply")

    def test_an_integer_default_may_be_written_with_a_fraction_of_zero(self) -> None:
        for kind, default, expected in (
            ("int", 1.0, 1),
            ("long", 1e3, 1000),
            (DATE, 1.0, date(1970, 1, 2)),
            (["null", "int"], 1.0, 1),
            ({"type": "double"}, 1, 1.0),
            ({"type": "map", "values": {"type": "array", "items": "int"}}, {"k": [1.0]}, {"k": [1]}),
            (record("Inner", field("n", "int"), field("m", "long", default=2.0)), {"n": 1.0}, {"n": 1, "m": 2}),
        ):
            reader = record("R", field("x", kind, default=default))
            self.check(record("R"), {}, reader, {"x": expected})
            own = schema(reader, 1)
            self.assertEqual(repr(own.decode(own.encode({}))), repr({"x": expected}))

    def test_two_fields_read_one_written_field_each_as_its_own_type(self) -> None:
        def both(first: Any, second: Any) -> dict[str, Any]:
            return record("R", field("name", first), field("title", second, aliases=["name"]))

        inner = record("Inner", field("id", "int"))
        for written, value, second in (
            (inner, {"id": 1}, "Inner"),
            ({"type": "array", "items": inner}, [{"id": 1}], {"type": "array", "items": ["null", "Inner"]}),
            ("string", "Ann", {"type": "string"}),
            ("string", "Ann", ["null", "string"]),
            (["null", "string"], None, ["string", "null"]),
        ):
            self.check(
                record("R", field("name", written)), {"name": value}, both(written, second), {"name": value, "title": value}
            )
        found = read(record("R", field("name", inner)), {"name": {"id": 1}}, both(inner, "Inner"))
        self.assertIsNot(found["name"], found["title"])
        wider = record("Wider", field("id", "double"), field("n", "int", default=2), aliases=["Inner"])
        colors = {"type": "map", "values": [enum("red", "blue"), fixed("F", 1)]}
        others = {"type": "map", "values": [enum("red", name="Hue", aliases=["Color"], default="red"), "F"]}
        for written, value, second, expected in (
            ("int", 1, "double", [1, 1.0]),
            ("int", 1, DATE, [1, date(1970, 1, 2)]),
            ("string", "é", "bytes", ["é", "é".encode()]),
            (MICROS, 1_999, "long", [datetime(1970, 1, 1, microsecond=1_999, tzinfo=UTC), 1_999]),
            (["int", "long"], ("long", 1), ["int", "double"], [1, 1.0]),
            (inner, {"id": 1}, wider, [{"id": 1}, {"id": 1.0, "n": 2}]),
            (colors, {"a": "blue", "b": b"x"}, others, [{"a": "blue", "b": b"x"}, {"a": "red", "b": b"x"}]),
        ):
            writer = record("R", field("name", written), field("last", "int"))
            self.check(writer, {"name": value, "last": 7}, both(written, second), {"name": expected[0], "title": expected[1]})
        self.refuses(record("R", field("name", "int")), {"name": 1}, both("int", "string"), "has the type int")
        last = {"name": None, "title": None}
        link = ["null", "R"]
        self.check(record("R", field("name", link)), {"name": {"name": None}}, both(link, link), {"name": last, "title": last})

    def test_a_decimal_beyond_its_precision_is_exact(self) -> None:
        short = {"logicalType": "decimal", "precision": 2, "scale": 0}
        self.check("bytes", b"\x04\xe3", {"type": "bytes", **short}, Decimal(1251))
        self.check(fixed("F", 2), b"\xfb\x1d", fixed("F", 2, **{**short, "scale": 1}), Decimal("-125.1"))
        self.check("bytes", (10**40 + 1).to_bytes(20, "big"), MONEY, Decimal(f"{10**38}.01"))
        self.check(record("R"), {}, record("R", field("x", {"type": "bytes", **short}, default="\x04\xe3")), {"x": Decimal(1251)})

    def test_a_decimal_is_exact_also_without_a_reader(self) -> None:
        short = {"logicalType": "decimal", "precision": 2, "scale": 1}
        own = schema(
            record("R", field("a", fixed("F", 2, **short)), field("b", ["null", {"type": "bytes", **short}]), field("c", "F")), 1
        )
        exact = {"a": Decimal("-125.1"), "b": Decimal("125.1"), "c": Decimal("125.1")}
        self.assertEqual(repr(own.decode(b"\xfb\x1d\x02\x04\x04\xe3\x04\xe3")), repr(exact))
        fitting = dict.fromkeys("abc", Decimal("1.5"))
        self.assertEqual(own.decode(own.encode(fitting)), fitting)

    def test_a_value_without_a_meaning_in_the_logical_type_stays_as_it_is(self) -> None:
        self.check("string", "abc", UUID_TEXT, "abc")
        self.check("long", 2**63 - 1, MILLIS, 2**63 - 1)
        self.check("int", -1, {"type": "int", "logicalType": "time-millis"}, -1)
        self.refuses(MILLIS, 2**63 - 1, MICROS, "overflows the unit")

    def test_each_message_gets_a_default_of_its_own(self) -> None:
        reader = record("R", field("tags", {"type": "array", "items": "string"}, default=[]))
        both = resolved(schema(record("R"), 1), schema(reader, 2))
        both.decode(b"")["tags"].append("changed")
        self.assertEqual(both.decode(b""), {"tags": []})

    def test_an_unknown_symbol_becomes_the_default_of_the_enum(self) -> None:
        self.check(enum("red", "blue"), "blue", enum("blue", "red"), "blue")
        self.check(enum("red", "blue"), "blue", enum("red", "other", default="other"), "other")
        self.check(enum("red", "blue"), "red", enum("red"), "red")
        self.refuses(enum("red", "blue"), "blue", enum("red"), "Color has neither the symbol blue nor a default")

    def test_the_logical_type_of_the_reader_applies_and_a_time_stays_the_same(self) -> None:
        for writer, value, reader, expected in (
            ("int", 1, DATE, date(1970, 1, 2)),
            (DATE, date(1970, 1, 2), "long", 1),
            (DATE, date(1970, 1, 2), "double", 1.0),
            (MILLIS, NOON, MICROS, NOON),
            (MICROS, NOON.replace(microsecond=1_999), ["null", MILLIS], NOON.replace(microsecond=1_000)),
            (DATE, NOON.date(), MILLIS, NOON.replace(hour=0)),
            ({"type": "int", "logicalType": "time-millis"}, time(9), {"type": "long", "logicalType": "time-micros"}, time(9)),
            (["null", MONEY], Decimal("12.50"), MONEY, Decimal("12.50")),
            (fixed("F", 1), b"\x01", fixed("F", 1, logicalType="decimal", precision=2, scale=1), Decimal("0.1")),
        ):
            self.check(writer, value, reader, expected)
        self.refuses(MONEY, Decimal("12.50"), {**MONEY, "scale": 3}, "another precision or scale")

    def test_a_recursive_record(self) -> None:
        writer = record("Node", field("n", "int"), field("next", ["null", "Node"]), field("gone", ["null", "Node"]))
        reader = record("Link", field("next", ["Link", "null"]), field("n", "double"), aliases=["Node"])
        last = {"n": 2, "next": None, "gone": None}
        self.check(writer, {"n": 1, "next": last, "gone": last}, reader, {"next": {"next": None, "n": 2.0}, "n": 1.0})

    def test_container_files_and_json_documents_are_resolved_too(self) -> None:
        writer = record("R", field("name", "string"))
        both = resolved(schema(writer, 1), schema(record("R", field("customer", "string", aliases=["name"])), 2))
        file = io.BytesIO()
        fastavro.writer(file, writer, [{"name": "Ann"}, {"name": "Bob"}], codec="deflate")
        self.assertEqual(both.decode(file.getvalue()), [{"customer": "Ann"}, {"customer": "Bob"}])
        self.assertEqual(both.decode(b'{"name": "Ann"}'), {"customer": "Ann"})
        with self.assertRaisesRegex(ValueError, "bytes follow"):
            both.decode(b"\x02ab")
