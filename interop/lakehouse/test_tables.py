"""What PyIceberg, DuckDB and Polars find in the tables."""

import io
import json
from datetime import UTC, date, datetime
from decimal import Decimal
from typing import Any

import fastavro
import pyarrow.parquet
from harness import LakeCase
from readers import with_duckdb, with_polars, with_pyiceberg

NOON = datetime(2026, 3, 1, 12, tzinfo=UTC)
INTEGER, STRING = {"type": "integer"}, {"type": "string"}
ENVELOPE = {"topic", "offset", "publish_time", "producer_name", "schema_id", "schema_version"}


def object_of(**properties: Any) -> dict[str, Any]:
    return {"type": "object", "properties": properties}


class Tables(LakeCase):
    def register(self, kind: str, schema: Any) -> dict[str, int]:
        """Returns the fields by which a message names the new version."""
        text = schema if isinstance(schema, str) else json.dumps(schema)
        registered = self.broker.ctl_json("schemas", "register", self.namespace, "--schema-type", kind, "--schema", text)
        if registered["version"] == 1:
            self.broker.ctl_json("schemas", "set-compatibility", self.namespace, "--mode", "none")
            self.create_topic("--schema-subject", self.namespace)
        return {"schema_id": registered["schema_id"], "schema_version": registered["version"]}

    def read(self) -> list[dict[str, Any]]:
        """Returns the rows on which all readers agree, without nulls and the envelope."""
        table = self.table()
        rows = with_pyiceberg(table)
        self.assertEqual(with_duckdb(table, self.warehouse), rows)
        self.assertEqual(with_polars(table, self.warehouse), rows)
        return [{name: value for name, value in row.items() if value is not None and name not in ENVELOPE} for row in rows]

    def test_untyped_rows_are_partitioned_by_day(self) -> None:
        self.create_topic()
        noon_ms = int(NOON.timestamp()) * 1000
        self.send(b"\xff\0", publish_time=noon_ms, routing_key="k", attributes={"é": '"'})
        self.send(b"next day", publish_time=noon_ms + 12 * 3_600_000)
        self.send(b"nanoseconds", publish_time=noon_ms * 10**6)
        self.export()
        first, second, third = self.read()
        self.assertEqual(first, {"payload": b"\xff\0", "routing_key": "k", "attributes_json": '{"é":"\\""}'})
        self.assertEqual(second, {"payload": b"next day"})
        self.assertIn("publish time", third["error"])

        table, where = self.table(), "publish_time < '2026-03-02T00:00:00+00:00'"
        [row] = with_pyiceberg(table, where)
        self.assertEqual([row["topic"], row["offset"], row["publish_time"], row["producer_name"]], [self.topic, 0, NOON, "raw"])
        self.assertEqual(with_duckdb(table, self.warehouse, where), [row])
        self.assertEqual(table.format_version, 2)
        self.assertCountEqual([task.file.partition[0] for task in table.scan().plan_files()], [20513, 20514, None])
        [by_statistics] = table.scan("offset = 1").plan_files()
        with table.io.new_input(by_statistics.file.file_path).open() as file:
            self.assertEqual(pyarrow.parquet.read_metadata(file).row_group(0).column(0).compression, "ZSTD")

    def test_json_schema(self) -> None:
        schema = object_of(
            id=INTEGER,
            price={"type": "number"},
            paid={"type": "boolean"},
            at=STRING | {"format": "date-time"},
            lines={"type": "array", "items": object_of(sku=STRING)},
            counts={"type": "object", "additionalProperties": INTEGER},
            extra={"type": "object"},
        )
        self.register("json_schema", schema)
        plain = {"id": 2**63 - 1, "price": 0.1 + 0.2, "paid": False, "lines": [{"sku": "é"}], "counts": {"a": 1}}
        order = plain | {"at": "2026-03-01T13:00:00+01:00", "extra": {"x": 1}}
        self.broker.produce(self.topic, [order, {"id": 1, "lines": [], "undeclared": 2}])
        self.export()
        kept = {"id": 1, "lines": [], "payload": b'{"id": 1, "lines": [], "undeclared": 2}'}
        self.assertEqual(self.read(), [plain | {"at": NOON, "extra": '{"x": 1}'}, kept])

    def test_avro_as_a_datum_and_as_a_container_file(self) -> None:
        fields = {
            "total": ({"type": "bytes", "logicalType": "decimal", "precision": 9, "scale": 2}, Decimal("-12.50")),
            "wide": ({"type": "bytes", "logicalType": "decimal", "precision": 38, "scale": 0}, Decimal("9" * 38)),
            "day": ({"type": "int", "logicalType": "date"}, date(1969, 7, 20)),
            "at": ({"type": "long", "logicalType": "timestamp-millis"}, NOON),
            "raw": (["null", "bytes"], b"\0\xff"),
            "limit": ("double", float("inf")),
            "buyer": ({"type": "record", "name": "Buyer", "fields": [{"name": "id", "type": "long"}]}, {"id": -(2**63)}),
        }
        schema = {"type": "record", "name": "Order", "fields": [{"name": name, "type": of} for name, (of, _) in fields.items()]}
        order = {name: value for name, (_, value) in fields.items()}
        version = self.register("avro", schema)
        datum, one, two = io.BytesIO(), io.BytesIO(), io.BytesIO()
        fastavro.schemaless_writer(datum, schema, order)
        fastavro.writer(one, schema, [order], codec="deflate")
        fastavro.writer(two, schema, [order, order])
        for payload in (datum, one, two):
            self.send(payload.getvalue(), **version)
        self.export()
        self.assertEqual(self.read(), [order, order, {"payload": two.getvalue(), "error": "payload: is not one record or map"}])
        self.assertEqual(len(with_pyiceberg(self.table(), "total = -12.50")), 2)

    def test_protobuf(self) -> None:
        schema = """syntax = "proto3"; import "google/protobuf/timestamp.proto";
            message Order { uint32 id = 1; State state = 2; repeated float sizes = 3; google.protobuf.Timestamp at = 4; }
            enum State { NEW = 0; PAID = 1; }"""
        self.register("protobuf", schema)
        order = {"id": 7, "sizes": [0.1]}
        self.broker.produce(self.topic, [order | {"at": "2026-03-01T12:00:00Z"}], "--schema-subject", self.namespace)
        self.export()
        self.assertEqual(self.read(), [order | {"state": "NEW", "at": NOON}])

    def test_new_versions_add_columns_while_the_exporter_runs(self) -> None:
        old = self.register("json_schema", object_of(gone=INTEGER, lines={"type": "array", "items": object_of(a=INTEGER)}))
        self.send(b'{"gone":1,"lines":[{"a":2}]}', **old)
        self.published = 1
        exporter = self.exporter().start()
        exporter.wait_until(self.is_exported)
        self.send(b'{"gone":3,"lines":[]}', **old)
        lines = {"type": "array", "items": object_of(a=INTEGER, b=STRING)}
        new = self.register("json_schema", object_of(lines=lines, buyer=object_of(id=INTEGER)))
        self.send(b'{"lines":[],"buyer":{"id":4}}')
        self.send(b'{"lines":[{"b":"x"}]}', **new)
        self.send(b'{"gone":5,"lines":[]}', **old)
        self.published = 5
        exporter.wait_until(self.is_exported)
        expected = [
            {"gone": 1, "lines": [{"a": 2, "b": None}]},
            {"gone": 3, "lines": []},
            {"buyer": {"id": 4}, "lines": []},
            {"lines": [{"a": None, "b": "x"}]},
            {"gone": 5, "lines": []},
        ]
        self.assertEqual(self.read(), expected)

    def test_awkward_names_keep_their_columns_across_restarts(self) -> None:
        for value in ({"offset": 1, "a.b": 2, "id": 3, "größe in m": 4}, {"value_offset": 5, "a_b": 6, "ID": 7}):
            self.send(json.dumps(value).encode(), **self.register("json_schema", object_of(**dict.fromkeys(value, INTEGER))))
            self.export()
        first = {"value_offset": 1, "a_b": 2, "id": 3, "größe in m": 4}
        self.assertEqual(self.read(), [first, {"value_value_offset": 5, "value_a_b": 6, "value_ID": 7}])

    def test_string_columns_keep_their_encoding_across_restarts(self) -> None:
        def nested(text: str) -> dict[str, Any]:
            return {"one": text, "many": [text]}

        union = {"type": ["string", "integer"]}
        strings, unions = (object_of(one=of, many={"type": "array", "items": of}) for of in (STRING, union))
        for schema in (object_of(a=strings, b=unions), object_of(a=unions, b=strings)):
            version = self.register("json_schema", schema)
            self.send(json.dumps({"a": nested("tea"), "b": nested("tea")}).encode(), **version)
            self.send(b'{"a":{"many":[42]}}', **version)
            self.export()
        first, _, second, number = self.read()
        self.assertEqual([first, second], [{"a": nested("tea"), "b": nested('"tea"')}] * 2)
        self.assertIn("column `a.many.element` is string, but the schema has JSON", number["error"])

    def test_a_message_of_another_subject_adds_no_columns(self) -> None:
        own = self.register("json_schema", object_of(amount=INTEGER))
        schema = json.dumps(object_of(amount=STRING, card=STRING))
        other = self.broker.ctl_json("schemas", "register", "payments", "--schema-type", "json_schema", "--schema", schema)
        self.send(stray := b'{"amount":"x","card":"y"}', schema_id=other["schema_id"], schema_version=1)
        self.export()
        self.send(b'{"amount":1}', **own)
        self.export()
        self.assertEqual(self.read(), [{"payload": stray}, {"amount": 1}])

    def test_messages_that_do_not_fit_become_error_rows(self) -> None:
        old = self.register("json_schema", object_of(a=INTEGER, id=INTEGER))
        self.send(b'{"id":1}', **old)
        self.export()
        changed = self.register("json_schema", object_of(id=STRING))
        misfits = [
            (b"\xff", old, "is not JSON"),
            (b'{"id":"x"}', old, "/id"),
            (b'{"a":1,"id":9223372036854775808}', old, "does not fit the type long"),
            (b'{"id":"x"}', changed, "column `id` is long"),
            (b'{"id":1}', old | {"schema_version": 99}, "99"),
            (b'{"id":1}', old | {"schema_id": 9999}, "9999"),
        ]
        for payload, version, _ in misfits:
            self.send(payload, **version)
        self.send(b'{"id":2}', **old)
        self.export(compaction={})
        first, *errors, last = self.read()
        self.assertEqual([first, last], [{"id": 1}, {"id": 2}])
        for row, (payload, _, why) in zip(errors, misfits, strict=True):
            self.assertIn(why, row.pop("error"))
            self.assertEqual(row, {"payload": payload})
        self.assertEqual(len(self.table().snapshots()), 2)
