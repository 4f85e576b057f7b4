//! Avro logical types in their human-readable JSON form. `apache-avro` checks the encoded bytes.

use crate::avro;
use apache_avro::types::Value as Avro;
use danube_schema::{AvroJson, PayloadLimits};
use serde_json::{Value, json as j};

fn logical(underlying: &str, name: &str) -> Value {
    j!({"type": underlying, "logicalType": name})
}

fn fixed(size: u32, name: &str) -> Value {
    j!(
        {
            "type": "fixed",
            "name": "F",
            "size": size,
            "logicalType": name,
            "precision": 8,
            "scale": 2
        }
    )
}

fn decimal() -> Value {
    j!({"type": "bytes", "logicalType": "decimal", "precision": 8, "scale": 2})
}

fn encode(definition: &Value, value: &Value) -> Result<Vec<u8>, String> {
    avro(definition).encode(value, &PayloadLimits::default()).map_err(|fault| fault.to_string())
}

fn decode(definition: &Value, payload: &[u8], form: AvroJson) -> Value {
    avro(definition).decode_as(payload, form, &PayloadLimits::default()).expect("a datum")
}

fn read_by_apache(definition: &Value, mut payload: &[u8]) -> Avro {
    let schema = apache_avro::Schema::parse(definition.clone()).expect("a schema");
    let reader = apache_avro::reader::datum::GenericDatumReader::builder(&schema).build();
    reader.and_then(|reader| reader.read_value(&mut payload)).expect("a datum")
}

#[test]
fn every_logical_type_is_readable_by_apache_avro_and_round_trips() {
    use apache_avro::{Days, Duration, Millis, Months};
    let unscaled =
        |bytes: &[u8]| Avro::Decimal(apache_avro::Decimal::new(bytes).expect("a decimal"));
    let id = "123e4567-e89b-12d3-a456-426614174000";
    let uuid = || Avro::Uuid(id.parse().expect("a UUID"));
    let duration = |months, days, millis| {
        Avro::Duration(Duration::new(Months::new(months), Days::new(days), Millis::new(millis)))
    };
    let long = |name| logical("long", name);
    for (definition, text, expected) in [
        (decimal(), "12.50", unscaled(&[0x04, 0xE2])),
        (decimal(), "-0.01", unscaled(&[0xFF])),
        (decimal(), "1.28", unscaled(&[0x00, 0x80])),
        (decimal(), "0.00", unscaled(&[0])),
        (fixed(5, "decimal"), "12.50", unscaled(&[0, 0, 0, 0x04, 0xE2])),
        (fixed(5, "decimal"), "-12.50", unscaled(&[0xFF, 0xFF, 0xFF, 0xFB, 0x1E])),
        (logical("bytes", "big-decimal"), "-1.250", Avro::BigDecimal("-1.250".parse().unwrap())),
        (logical("int", "date"), "2000-03-01", Avro::Date(11_017)),
        (logical("int", "date"), "1969-12-31", Avro::Date(-1)),
        (logical("int", "date"), "9999-12-31", Avro::Date(2_932_896)),
        (logical("int", "time-millis"), "01:00:00.5", Avro::TimeMillis(3_600_500)),
        (long("time-micros"), "00:00:01.000002", Avro::TimeMicros(1_000_002)),
        (
            long("timestamp-millis"),
            "2001-09-09T01:46:40Z",
            Avro::TimestampMillis(1_000_000_000_000),
        ),
        (
            long("timestamp-millis"),
            "9999-12-31T23:59:59Z",
            Avro::TimestampMillis(253_402_300_799_000),
        ),
        (long("timestamp-micros"), "1969-12-31T23:59:59.999999Z", Avro::TimestampMicros(-1)),
        (long("timestamp-nanos"), "1970-01-01T00:00:00.000000007Z", Avro::TimestampNanos(7)),
        (
            long("local-timestamp-millis"),
            "1970-01-02T00:00:00",
            Avro::LocalTimestampMillis(86_400_000),
        ),
        (
            long("local-timestamp-micros"),
            "1970-01-01T00:00:01",
            Avro::LocalTimestampMicros(1_000_000),
        ),
        (
            long("local-timestamp-nanos"),
            "1970-01-01T00:00:00.1",
            Avro::LocalTimestampNanos(100_000_000),
        ),
        (logical("string", "uuid"), id, uuid()),
        (fixed(16, "uuid"), id, uuid()),
        (fixed(12, "duration"), "P14M2DT1H3.5S", duration(14, 2, 3_603_500)),
        (fixed(12, "duration"), "PT0S", duration(0, 0, 0)),
    ] {
        let payload = encode(&definition, &j!(text)).unwrap_or_else(|why| panic!("{text}: {why}"));
        assert_eq!(read_by_apache(&definition, &payload), expected, "{text}");
        assert_eq!(decode(&definition, &payload, AvroJson::Natural), text);
        let spec = decode(&definition, &payload, AvroJson::Spec);
        let again = avro(&definition).encode_as(&spec, AvroJson::Spec, &PayloadLimits::default());
        assert_eq!(again, Ok(payload), "{text}");
    }
}

#[test]
fn other_spellings_give_the_same_bytes() {
    let timestamp = logical("long", "timestamp-millis");
    for (definition, usual, others) in [
        (decimal(), j!("12.50"), j!([12.5, "12.5", "+012.500", "1.25e1", "\u{4}â"])),
        (decimal(), j!("100.00"), j!([100, 100.0, "100"])),
        (fixed(2, "decimal"), j!("12.00"), j!(["12"])),
        (
            timestamp,
            j!("1970-01-01T00:00:01Z"),
            j!([1000, 1000.0, "1970-01-01 02:00:01+02:00", "1970-01-01T00:00:01.0009Z"]),
        ),
        (logical("int", "date"), j!("1970-01-03"), j!([2])),
        (logical("int", "time-millis"), j!("12:30:00"), j!(["12:30"])),
        (fixed(12, "duration"), j!("P14M8DT1M"), j!(["P1Y2M1W1DT60S"])),
        (j!("long"), j!(1000), j!([1000.0, 1e3])),
    ] {
        let expected = encode(&definition, &usual).expect("fits");
        for other in others.as_array().unwrap() {
            assert_eq!(encode(&definition, other), Ok(expected.clone()), "{other}");
        }
    }
}

#[test]
fn a_value_is_refused_rather_than_rounded_or_stored_as_its_characters() {
    let wide = j!({"type": "bytes", "logicalType": "decimal", "precision": 38, "scale": 2});
    for (definition, value, reason) in [
        (decimal(), j!("12.505"), "more than 2 digits after the point"),
        (decimal(), j!("1000000"), "precision of 8"),
        (decimal(), j!("1e999999999"), "precision of 8"),
        (decimal(), j!("12,5"), "is not a decimal"),
        (decimal(), j!("£12"), "is not a decimal"),
        (decimal(), j!(""), "is not a decimal"),
        (j!(["null", decimal()]), j!("0.001"), "after the point"),
        (wide, j!(1_234_567_890_123_456.7), "write it as a string"),
        (fixed(1, "decimal"), j!("12.50"), "does not fit 1 bytes"),
        (logical("int", "date"), j!("2026-02-30"), "is not a date"),
        (logical("int", "date"), j!("01/02/2026"), "is not a date"),
        (logical("long", "timestamp-millis"), j!("2026-03-01T12:00:00"), "with an offset"),
        (
            logical("long", "local-timestamp-millis"),
            j!("2026-03-01T12:00:00Z"),
            "without an offset",
        ),
        (logical("long", "timestamp-nanos"), j!("9999-01-01T00:00:00Z"), "is not a timestamp"),
        (logical("string", "uuid"), j!("order-7"), "is not a UUID"),
        (fixed(12, "duration"), j!("twelve bytes"), "ISO 8601"),
        (j!("long"), j!(1.5), "type long"),
        (j!("long"), j!(9.1e15), "type long"),
    ] {
        let fault = encode(&definition, &value).expect_err("does not fit");
        assert!(fault.contains(reason), "{value}: {fault}");
    }
}

#[test]
fn a_union_prefers_a_branch_that_needs_no_conversion() {
    let timestamp = logical("long", "timestamp-millis");
    let record = j!({"type": "record", "name": "R", "fields": [
        {"name": "u", "type": ["long", "double"]}, {"name": "converted", "type": "long"}]});
    for (definition, value, index) in [
        (j!(["long", "double"]), j!(1.0), 1),
        (record, j!({"u": 1.0, "converted": 1.0}), 1),
        (j!([decimal(), "double"]), j!(12.5), 1),
        (j!([decimal(), "string"]), j!("12.50"), 0),
        (j!([timestamp, "string"]), j!("2026-03-01T00:00:00Z"), 1),
        (j!(["null", timestamp]), j!("2026-03-01T00:00:00Z"), 1),
    ] {
        assert_eq!(encode(&definition, &value).expect("fits")[0], 2 * index, "{definition}");
    }
}

#[test]
fn defaults_are_in_the_encoding_of_the_specification() {
    let record = j!({"type": "record", "name": "R", "fields": [
        {"name": "amount", "type": decimal(), "default": "0"}]});
    assert_eq!(encode(&record, &j!({})), Ok(vec![2, b'0']));
}

#[test]
fn whole_numbers_in_a_definition_may_have_a_decimal_point() {
    let amount = j!(
        {
            "type": "fixed",
            "name": "F",
            "size": 2.0,
            "logicalType": "decimal",
            "precision": 4.0,
            "scale": 2.0
        }
    );
    let record = j!({"type": "record", "name": "R", "fields": [
        {"name": "amount", "type": amount}, {"name": "count", "type": "long", "default": 1.0}]});
    assert_eq!(encode(&record, &j!({"amount": "12.50"})), Ok(vec![0x04, 0xE2, 2]));
}

#[test]
fn the_three_forms_differ_in_logical_types_and_unions() {
    let union = j!(["null", logical("int", "date")]);
    assert_eq!(decode(&union, &[2, 4], AvroJson::Natural), j!("1970-01-03"));
    assert_eq!(decode(&union, &[2, 4], AvroJson::Underlying), j!(2));
    assert_eq!(decode(&union, &[2, 4], AvroJson::Spec), j!({"int": 2}));
    assert_eq!(decode(&union, &[0], AvroJson::Spec), Value::Null);
}

#[test]
fn a_value_without_a_natural_form_is_shown_as_its_underlying_type() {
    for (definition, value) in [
        (logical("long", "timestamp-millis"), j!(i64::MAX)),
        (logical("long", "timestamp-millis"), j!(i64::MIN)),
        (logical("int", "time-millis"), j!(86_400_000)),
        (logical("int", "timestamp-millis"), j!(5)),
    ] {
        let payload = encode(&definition, &value).expect("fits");
        assert_eq!(decode(&definition, &payload, AvroJson::Natural), value);
    }
}

#[test]
fn a_value_outside_its_logical_range_is_encoded_and_reported() {
    let limits = PayloadLimits::default();
    let report = |definition: &Value, value: &Value| {
        let schema = avro(definition);
        let payload = schema.encode_as(value, AvroJson::Underlying, &limits).expect("fits");
        assert_eq!(decode(definition, &payload, AvroJson::Underlying), *value);
        schema.first_out_of_range(&payload, &limits).map(|fault| fault.to_string())
    };
    let first_second = -62_135_596_800_i64;
    let end_second = 253_402_300_800_i64;
    for (definition, range) in [
        (logical("int", "time-millis"), 0..86_400_000),
        (logical("long", "time-micros"), 0..86_400_000_000),
        (logical("int", "date"), -719_162..2_932_897),
        (logical("long", "timestamp-millis"), first_second * 1_000..end_second * 1_000),
        (logical("long", "local-timestamp-millis"), first_second * 1_000..end_second * 1_000),
        (logical("long", "timestamp-micros"), first_second * 1_000_000..end_second * 1_000_000),
    ] {
        for inside in [range.start, range.end - 1] {
            assert_eq!(report(&definition, &j!(inside)), None, "{definition}");
        }
        for outside in [range.start - 1, range.end] {
            let text = report(&definition, &j!(outside)).expect("is outside");
            assert!(text.contains(&format!("`{outside}` is outside")), "{text}");
        }
    }
    assert_eq!(report(&logical("long", "timestamp-nanos"), &j!(i64::MIN)), None);
    assert_eq!(report(&decimal(), &j!("\u{4}â")), None);
    for (definition, value, expected) in [
        (decimal(), "\u{7f}ÿÿÿ", "more than 8 digits"),
        (fixed(4, "decimal"), "\u{7f}ÿÿÿ", "more than 8 digits"),
        (logical("bytes", "big-decimal"), "x", "followed by a scale"),
        (logical("string", "uuid"), "order-7", "`order-7` is not a UUID"),
    ] {
        let text = report(&definition, &j!(value)).expect("is outside");
        assert!(text.contains(expected), "{text}");
    }
    let days = j!({"type": "array", "items": ["null", logical("int", "date")]});
    let record = j!({"type": "record", "name": "R", "fields": [{"name": "at", "type": days}]});
    assert_eq!(
        report(&record, &j!({"at": [null, 20_260_301]})).expect("is outside"),
        "payload at `R.at[]`: `20260301` is outside the years 1 to 9999, so some readers cannot \
         decode it; give a date such as \"2026-03-01\""
    );
    assert_eq!(avro(&record).first_out_of_range(b"\x02", &limits), None, "not a datum");
}
