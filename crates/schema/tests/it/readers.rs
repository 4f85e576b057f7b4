//! Decoding with a reader's schema. `apache-avro` is the other implementation of Avro's resolution.

use crate::properties::{avro_value, config};
use crate::{LENIENT, avro, check_pair, describe, json, proto};
use apache_avro::reader::datum::GenericDatumReader;
use apache_avro::writer::datum::GenericDatumWriter;
use danube_schema::{AvroJson, Compatibility, PayloadLimits};
use proptest::prelude::*;
use serde_json::{Value, json as j};

fn limits() -> PayloadLimits {
    PayloadLimits::default()
}

fn record(name: &str, fields: &Value) -> Value {
    j!({"type": "record", "name": name, "fields": fields})
}

fn logical(underlying: &str, name: &str) -> Value {
    j!({"type": underlying, "logicalType": name})
}

fn decimal(scale: u32) -> Value {
    j!({"type": "bytes", "logicalType": "decimal", "precision": 8, "scale": scale})
}

fn read_as(writer: &Value, reader: &Value, value: &Value, form: AvroJson) -> Result<Value, String> {
    let writer = avro(writer);
    let payload = writer.encode(value, &limits()).expect("fits the writer");
    avro(reader).decode_from(&writer, &payload, form, &limits()).map_err(|fault| fault.to_string())
}

fn read(writer: &Value, reader: &Value, value: &Value) -> Result<Value, String> {
    read_as(writer, reader, value, AvroJson::Natural)
}

#[test]
fn fields_are_renamed_added_dropped_and_reordered() {
    let writer = record(
        "Order",
        &j!([
            {"name": "id", "type": "int"},
            {"name": "coupons", "type": {"type": "map", "values": ["null", "string"]}},
            {"name": "name", "type": "string"},
        ]),
    );
    let mut reader = record(
        "shop.Purchase",
        &j!([
            {"name": "currency", "type": "string", "default": "EUR"},
            {"name": "customer", "type": "string", "aliases": ["name"]},
            {"name": "id", "type": "long"},
            {"name": "old_id", "type": "double", "aliases": ["id"]},
        ]),
    );
    reader["aliases"] = j!(["Order"]);
    assert_eq!(
        read(&writer, &reader, &j!({"id": 1, "coupons": {"a": "b"}, "name": "Ann"})),
        Ok(j!({"currency": "EUR", "customer": "Ann", "id": 1, "old_id": 1.0}))
    );
}

#[test]
fn a_default_is_read_as_the_specification_encodes_it() {
    let inner = record("Inner", &j!([{"name": "n", "type": "long", "default": 7}]));
    let strings = j!({"type": "map", "values": "string"});
    for (of, default, expected) in [
        (j!(["null", "string"]), j!(null), j!(null)),
        (j!(["null", "string"]), j!("x"), j!("x")),
        (j!(["string", strings]), j!({"string": "x"}), j!({"string": "x"})),
        (inner, j!({"unknown": 1}), j!({"n": 7})),
        (j!("long"), j!(1.0), j!(1)),
        (j!("double"), j!("NaN"), j!("NaN")),
        (j!("bytes"), j!("ÿ"), j!("ÿ")),
        (decimal(2), j!("0"), j!("0.48")),
        (logical("int", "date"), j!(2), j!("1970-01-03")),
    ] {
        let reader = record("R", &j!([{"name": "new", "type": of, "default": default}]));
        let expected = Ok(j!({"new": expected}));
        assert_eq!(read(&record("R", &j!([])), &reader, &j!({})), expected, "{of}");
        assert_eq!(read(&reader, &reader, &j!({})), expected, "a writer fills in the same: {of}");
    }
}

#[test]
fn a_union_prefers_the_same_type_and_then_the_first_promotion() {
    let named = |name| record(name, &j!([]));
    for (writer, reader, value, expected) in [
        (j!("int"), j!(["double", "int"]), j!(1), j!({"int": 1})),
        (j!("int"), j!(["null", "double", "long"]), j!(1), j!({"double": 1.0})),
        (j!(["null", "int"]), j!("long"), j!(1), j!(1)),
        (j!("string"), j!(["null", "bytes"]), j!("é"), j!({"bytes": "Ã©"})),
        (named("b.R"), j!([named("a.R"), named("b.R")]), j!({}), j!({"b.R": {}})),
        (named("b.R"), j!([named("S"), named("a.R")]), j!({}), j!({"a.R": {}})),
    ] {
        assert_eq!(read_as(&writer, &reader, &value, AvroJson::Spec), Ok(expected), "{reader}");
    }
}

#[test]
fn a_time_stays_the_same_in_the_readers_unit() {
    let millis = logical("long", "timestamp-millis");
    let micros = logical("long", "timestamp-micros");
    let time_millis = logical("int", "time-millis");
    for (writer, reader, value, expected) in [
        (&millis, &micros, j!("2026-03-01T12:00:00.25Z"), j!("2026-03-01T12:00:00.25Z")),
        (&micros, &millis, j!("1969-12-31T23:59:59.999999Z"), j!("1969-12-31T23:59:59.999Z")),
        (&time_millis, &logical("long", "time-micros"), j!("12:30:00"), j!("12:30:00")),
        (&logical("int", "date"), &millis, j!("2026-03-01"), j!("2026-03-01T00:00:00Z")),
        (&j!("long"), &millis, j!(1_000), j!("1970-01-01T00:00:01Z")),
        (&millis, &j!("long"), j!("1970-01-01T00:00:01Z"), j!(1_000)),
        (&decimal(2), &j!(["null", decimal(2)]), j!("12.50"), j!("12.50")),
    ] {
        assert_eq!(read(writer, reader, &value), Ok(expected), "{writer} {reader}");
    }
    let fault = read(&millis, &micros, &j!(i64::MAX)).expect_err("overflows");
    assert!(fault.contains("overflows the reader's unit"), "{fault}");
}

#[test]
fn a_recursive_type_is_resolved_at_every_level() {
    let next = j!({"name": "next", "type": ["null", "Node"]});
    let writer = record("Node", &j!([{"name": "n", "type": "int"}, next]));
    let added = j!({"name": "tag", "type": "string", "default": "t"});
    let reader = record("Node", &j!([added, next, {"name": "n", "type": "long"}]));
    assert_eq!(
        read(&writer, &reader, &j!({"n": 1, "next": {"n": 2, "next": null}})),
        Ok(j!({"tag": "t", "n": 1, "next": {"tag": "t", "n": 2, "next": null}}))
    );
}

#[test]
fn only_a_value_that_does_not_resolve_is_an_error() {
    let colors = |symbols: &[&str]| j!({"type": "enum", "name": "Color", "symbols": symbols});
    let field = |of: Value| record("R", &j!([{"name": "f", "type": of}]));
    let writer = field(colors(&["RED", "BLUE"]));
    let reader = field(colors(&["BLUE"]));
    assert_eq!(read(&writer, &reader, &j!({"f": "BLUE"})), Ok(j!({"f": "BLUE"})));
    for (writer, reader, value, expected) in [
        (writer, reader, j!({"f": "RED"}), "`.f`: the reader's enum Color has no symbol `RED`"),
        (record("R", &j!([])), field(j!("int")), j!({}), "`.f`: is not in the writer's schema"),
        (j!("long"), j!("int"), j!(1), "written as long, which cannot be read as int"),
        (j!(["null", "int"]), j!("int"), j!(null), "written as null"),
        (j!("string"), j!(["null", "int"]), j!("x"), "cannot be read as [null, int]"),
        (record("A", &j!([])), record("B", &j!([])), j!({}), "cannot be read as record B"),
        (decimal(2), decimal(3), j!("1.00"), "cannot be read as bytes decimal(8, 3)"),
        (j!("bytes"), j!("string"), j!("ÿ"), "not UTF-8"),
    ] {
        let fault = read(&writer, &reader, &value).expect_err("does not resolve");
        assert!(fault.contains(expected), "{fault}");
    }
}

#[test]
fn the_limits_cover_empty_values_defaults_and_nesting() {
    let fault = |writer: &Value, reader: &Value, payload: &[u8]| {
        let limits = PayloadLimits { unpacked_len_max: 1 << 20, ..limits() };
        let read = avro(reader).decode_from(&avro(writer), payload, AvroJson::Natural, &limits);
        read.expect_err("exceeds a limit").to_string()
    };
    let list = |fields: Value| j!({"type": "array", "items": record("R", &fields)});
    let empty = list(j!([]));
    // A block of 2^40 items.
    let endless = [0x80, 0x80, 0x80, 0x80, 0x80, 0x40, 0];
    assert!(fault(&empty, &empty, &endless).contains("more work"));
    let dropped = record("Outer", &j!([{"name": "list", "type": empty}]));
    assert!(fault(&dropped, &record("Outer", &j!([])), &endless).contains("more work"));
    let wide = list(j!([{"name": "s", "type": "string", "default": "x".repeat(10_000)}]));
    assert!(fault(&empty, &wide, &endless).contains("larger than the limit"));
    let circular = list(j!([{"name": "r", "type": "R", "default": {}}]));
    assert!(fault(&empty, &circular, &[2, 0]).contains("nested deeper"));
    let chain = record("Node", &j!([{"name": "next", "type": ["null", "Node"]}]));
    assert!(fault(&chain, &chain, &[2; 1_000]).contains("nested deeper"));
    assert!(fault(&j!("int"), &j!("long"), &[2, 2]).contains("1 bytes are left over"));
}

#[test]
fn a_long_array_of_small_records_gets_its_defaults() {
    let list = |fields: Value| j!({"type": "array", "items": record("R", &fields)});
    let n = j!({"name": "n", "type": "int"});
    let optional = |name| j!({"name": name, "type": ["null", "int"], "default": null});
    let reader = list(j!([n, optional("a"), optional("b")]));
    let items = read(&list(j!([n])), &reader, &j!(vec![j!({"n": 1}); 40_000])).expect("resolves");
    assert_eq!(items[39_999], j!({"n": 1, "a": null, "b": null}));
}

#[test]
fn typed_json_resolves_datums_and_container_files() {
    let definition = record("R", &j!([{"name": "n", "type": "int"}]));
    let writer = avro(&definition);
    let added = j!({"name": "raw", "type": "bytes", "default": "a"});
    let reader = avro(&record("R", &j!([added, {"name": "n", "type": "long"}])));
    let item = |n: i32| j!({"n": n, "raw": {"$bytes": "a"}});
    assert_eq!(reader.decode_typed_from(&writer, &[2], &limits()), Ok(item(1)));

    let schema = apache_avro::Schema::parse(definition.clone()).expect("a schema");
    let mut file = apache_avro::Writer::new(&schema, Vec::new()).expect("a writer");
    for n in [1, 2] {
        let fields = vec![("n".to_owned(), apache_avro::types::Value::Int(n))];
        file.append_value(apache_avro::types::Value::Record(fields)).expect("fits");
    }
    let file = file.into_inner().expect("is in memory");
    assert_eq!(reader.decode_typed_from(&writer, &file, &limits()), Ok(j!([item(1), item(2)])));
}

#[test]
fn json_is_validated_and_protobuf_is_decoded_by_the_reader() {
    let form = AvroJson::Natural;
    let writer = json(&j!({"type": "object"}));
    let reader = json(&j!({"required": ["id"], "properties": {"currency": {"default": "EUR"}}}));
    let document = reader.decode_from(&writer, br#"{"id": 1, "other": 2}"#, form, &limits());
    assert_eq!(document, Ok(j!({"id": 1, "other": 2})));
    assert!(reader.decode_from(&writer, b"{}", form, &limits()).is_err());

    let old = proto(r#"syntax = "proto3"; message M { string name = 1; int32 gone = 2; }"#);
    let new = proto(r#"syntax = "proto3"; message M { string customer = 1; }"#);
    let payload = old.encode(&j!({"name": "Ann", "gone": 7}), &limits()).expect("fits");
    assert_eq!(new.decode_from(&old, &payload, form, &limits()), Ok(j!({"customer": "Ann"})));

    let fault = reader.decode_from(&old, &payload, form, &limits()).expect_err("another type");
    assert_eq!(fault.why, "was written as protobuf, which cannot be read as json_schema");
}

/// An Avro type and a compatible later version of it.
struct Versions {
    writer: Value,
    /// The writer's type with the reader's names. The specification defines aliases by this
    /// rewriting, which `apache-avro` does not do itself.
    renamed: Value,
    reader: Value,
    /// A default for the reader's type.
    default: Value,
}

impl Versions {
    fn map(&self, wrap: impl Fn(&Value) -> Value, default: Value) -> Versions {
        Versions {
            writer: wrap(&self.writer),
            renamed: wrap(&self.renamed),
            reader: wrap(&self.reader),
            default,
        }
    }
}

/// Generates types from a sequence of random numbers.
struct Generator {
    draws: std::iter::Cycle<std::vec::IntoIter<u16>>,
    name_count: usize,
}

impl Generator {
    fn below(&mut self, end: usize) -> usize {
        usize::from(self.draws.next().expect("cycles")) % end
    }

    fn name(&mut self) -> String {
        self.name_count += 1;
        format!("n{}", self.name_count)
    }

    fn any(&mut self, depth: usize) -> Versions {
        let mut of = self.not_union(depth);
        match self.below(4) {
            0 => {
                of.writer = j!(["null", of.writer]);
                of.renamed = j!(["null", of.renamed]);
                of.reader = j!([of.reader, "boolean", "null"]);
            }
            1 => {
                of.reader = j!(["null", of.reader]);
                of.default = Value::Null;
            }
            _ => {}
        }
        of
    }

    fn not_union(&mut self, depth: usize) -> Versions {
        match self.below(if depth == 0 { 4 } else { 8 }) {
            0 | 1 => self.promotion(&["int", "long", "float", "double"], j!(3)),
            2 => {
                let types = [["string", "bytes"], ["bytes", "string"]][self.below(2)];
                self.promotion(&types, j!("text"))
            }
            3 => self.enumeration(),
            4 => self.any(depth - 1).map(|of| j!({"type": "array", "items": of}), j!([])),
            5 => self.any(depth - 1).map(|of| j!({"type": "map", "values": of}), j!({})),
            _ => self.record(depth - 1),
        }
    }

    fn promotion(&mut self, types: &[&str], default: Value) -> Versions {
        let from = self.below(types.len());
        let to = from + self.below(types.len() - from);
        Versions {
            writer: j!(types[from]),
            renamed: j!(types[from]),
            reader: j!(types[to]),
            default,
        }
    }

    fn enumeration(&mut self) -> Versions {
        let name = self.name();
        let writer = j!({"type": "enum", "name": name, "symbols": ["A", "B", "C"]});
        let mut reader = j!({"type": "enum", "name": name, "symbols": ["D", "C", "B", "A"]});
        if self.below(2) == 0 {
            reader["symbols"] = j!(["C", "D", "A"]);
            reader["default"] = j!("D");
        }
        Versions { renamed: writer.clone(), writer, reader, default: j!("C") }
    }

    fn record(&mut self, depth: usize) -> Versions {
        let mut written = Vec::new();
        let mut renamed = Vec::new();
        let mut fields = Vec::new();
        let mut default = j!({});
        for _ in 0..=self.below(4) {
            let of = self.any(depth);
            let old_name = self.name();
            let name = if self.below(3) == 0 { self.name() } else { old_name.clone() };
            let mut field = j!({"name": name, "type": of.reader});
            if name != old_name {
                field["aliases"] = j!([old_name]);
            }
            let is_added = self.below(4) == 0;
            if is_added {
                field["default"] = of.default.clone();
            } else {
                written.push(j!({"name": old_name, "type": of.writer}));
                renamed.push(j!({"name": name, "type": of.renamed}));
            }
            if is_added || self.below(4) > 0 {
                default[&name] = of.default;
                fields.insert(self.below(fields.len() + 1), field);
            }
        }
        let old_name = self.name();
        let name = self.name();
        let mut reader = record(&name, &j!(fields));
        reader["aliases"] = j!([old_name]);
        Versions {
            writer: record(&old_name, &j!(written)),
            renamed: record(&name, &j!(renamed)),
            reader,
            default,
        }
    }
}

proptest! {
    #![proptest_config(config(500))]

    #[test]
    fn avro_resolution_agrees_with_apache_avro(draws in prop::collection::vec(any::<u16>(), 97)) {
        let mut generator = Generator { draws: draws.into_iter().cycle(), name_count: 0 };
        let versions = generator.record(2);
        let context = format!("{}\n{}", versions.writer, versions.reader);
        let writer = avro(&versions.writer);
        let reader = avro(&versions.reader);
        let verdict = check_pair(Compatibility::Backward, LENIENT, &writer, &reader);
        prop_assert!(verdict.is_compatible(), "{context}\n{}", describe(&verdict));

        let apache_writer = apache_avro::Schema::parse(versions.renamed.clone()).expect(&context);
        let apache_reader = apache_avro::Schema::parse(versions.reader.clone()).expect(&context);
        let write = |schema, value| {
            let writer = GenericDatumWriter::builder(schema).build();
            writer.and_then(|writer| writer.write_value_to_vec(value)).expect(&context)
        };
        for _ in 0..4 {
            let value = avro_value(&versions.renamed, &mut |end| generator.below(end));
            let payload = write(&apache_writer, value);
            let resolved = GenericDatumReader::builder(&apache_writer)
                .reader_schema(&apache_reader)
                .build()
                .and_then(|reader| reader.read_value(&mut payload.as_slice()))
                .expect(&context);
            let resolved = write(&apache_reader, resolved);
            let expected = reader.decode_as(&resolved, AvroJson::Spec, &limits()).expect(&context);
            let read = reader.decode_from(&writer, &payload, AvroJson::Spec, &limits());
            prop_assert_eq!(read, Ok(expected), "{}", context);
            if let Some((_, torn)) = payload.split_last() {
                let read = reader.decode_from(&writer, torn, AvroJson::Spec, &limits());
                prop_assert!(read.is_err(), "{context}");
            }
        }
    }
}

#[test]
fn typed_text_and_bytes_keep_their_branches_of_a_union() {
    let bytes = j!({"$bytes": "a"});
    for (union, value) in [
        (j!(["bytes", "string"]), j!("a")),
        (j!(["bytes", {"type": "enum", "name": "E", "symbols": ["a"]}]), j!("a")),
        (j!(["string", "bytes"]), bytes.clone()),
        (j!([{"type": "map", "values": "bytes"}, "bytes"]), bytes),
    ] {
        let encoded = avro(&union).encode_typed(&value, &limits()).expect("fits");
        assert_eq!(encoded[0], 2, "{value} takes the second branch of {union}");
    }
}
