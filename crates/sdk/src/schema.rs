//! Schemas by id: fetched from the registry once, then remembered; and payloads by them.
//!
//! A message carries the id and version of its schema and not the schema. What is left to others:
//! evolution and compatibility (the registry), refusing payloads (the broker, as the topic's policy
//! says), and what a schema's language means (`danube-schema`, behind the feature `schemas`).
//!
//! Law: a version of a schema never changes, so what was fetched once stays true.

use crate::error::Error;
use bytes::Bytes;
use danube_core::FaultKind;
use danube_wire::proto::stream::GetSchemaResponse;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::fmt;

#[cfg(feature = "schemas")]
mod by_type;
#[cfg(feature = "schemas")]
mod codec;
#[cfg(not(feature = "schemas"))]
#[path = "schema/json.rs"]
mod codec;

use codec::Codec;

/// One version of a schema, as the registry has it.
///
/// ```no_run
/// # async fn example(client: danube_sdk::Client) -> Result<(), danube_sdk::Error> {
/// let schema = client.schema(17, 3).await?;
/// println!("{} of {}", schema.kind(), schema.subject());
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct Schema {
    id: u64,
    version: u32,
    subject: String,
    kind: String,
    definition: Bytes,
    codec: Codec,
}

impl Schema {
    pub(crate) fn of(found: GetSchemaResponse) -> Schema {
        let codec = Codec::of(&found);
        Schema {
            id: found.schema_id,
            version: found.version,
            subject: found.subject,
            kind: found.schema_type,
            definition: found.definition,
            codec,
        }
    }

    /// The id of its subject, as messages carry it.
    pub fn id(&self) -> u64 {
        self.id
    }

    /// The version within its subject, from 1 on.
    pub fn version(&self) -> u32 {
        self.version
    }

    /// The subject.
    pub fn subject(&self) -> &str {
        &self.subject
    }

    /// What it is written in: `json_schema`, `avro`, `protobuf`, `string`, `number` or `bytes`.
    pub fn kind(&self) -> &str {
        &self.kind
    }

    /// Exactly the bytes that were registered.
    pub fn definition(&self) -> &Bytes {
        &self.definition
    }

    /// The payload that a value is: a datum of Avro, a message of Protobuf, a checked JSON text.
    /// An Avro logical type takes its natural form (`"12.50"`, `"2026-03-01"`); a date, time or
    /// timestamp also takes its underlying number.
    ///
    /// # Errors
    /// [`Error::Payload`], with what does not fit and where.
    ///
    /// ```no_run
    /// # fn example(schema: &danube_sdk::Schema) -> Result<(), danube_sdk::Error> {
    /// let payload = schema.encode(&vec![9.5, 12.0])?;
    /// # let _ = payload;
    /// # Ok(())
    /// # }
    /// ```
    pub fn encode<T: Serialize + ?Sized>(&self, value: &T) -> Result<Bytes, Error> {
        let of = || self.to_string();
        self.codec.encode(value).map_err(|why| Error::Payload { of: of(), doing: "written", why })
    }

    /// The value that a payload is, after it was found to be what the schema says. An Avro date, time or
    /// timestamp is text for a type that asks for text, and its underlying number for any other. A
    /// decimal, UUID or duration is in its natural form.
    ///
    /// # Errors
    /// [`Error::Payload`], with what does not fit and where.
    ///
    /// ```no_run
    /// # fn example(schema: &danube_sdk::Schema, payload: &[u8]) -> Result<(), danube_sdk::Error> {
    /// let prices: Vec<f64> = schema.decode(payload)?;
    /// # let _ = prices;
    /// # Ok(())
    /// # }
    /// ```
    pub fn decode<T: DeserializeOwned>(&self, payload: &[u8]) -> Result<T, Error> {
        let of = || self.to_string();
        self.codec.decode(payload).map_err(|why| Error::Payload { of: of(), doing: "read", why })
    }

    /// Checks that `payload` fits. Without the feature `schemas` every payload does.
    ///
    /// # Errors
    /// [`Error::Payload`], with what does not fit and where.
    ///
    /// ```no_run
    /// # fn example(schema: &danube_sdk::Schema) -> Result<(), danube_sdk::Error> {
    /// schema.validate(br#"{"id": 7}"#)?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn validate(&self, payload: &[u8]) -> Result<(), Error> {
        let of = || self.to_string();
        self.codec.validate(payload).map_err(|why| Error::Payload { of: of(), doing: "read", why })
    }

    /// Refuses a payload that does not fit with the kind of error that the broker would give.
    pub(crate) fn admit(&self, topic: &str, payload: &[u8]) -> Result<(), Error> {
        self.codec.validate(payload).map_err(|why| {
            let doing = format!("message for topic `{topic}`");
            Error::refused(FaultKind::Invalid, &doing, format!("it does not fit {self}: {why}"))
        })
    }
}

#[cfg(feature = "schemas")]
impl Schema {
    /// Encodes as [`encode`](Self::encode) does, with Avro values in the given form.
    ///
    /// # Errors
    /// [`Error::Payload`], with what does not fit and where.
    ///
    /// ```no_run
    /// # fn example(schema: &danube_sdk::Schema) -> Result<(), danube_sdk::Error> {
    /// let payload = schema.encode_as("\u{4}\u{e2}", danube_sdk::AvroJson::Spec)?;
    /// # let _ = payload;
    /// # Ok(())
    /// # }
    /// ```
    pub fn encode_as<T: Serialize + ?Sized>(
        &self,
        value: &T,
        form: crate::AvroJson,
    ) -> Result<Bytes, Error> {
        let encoded = self.codec.encode_as(value, form);
        encoded.map_err(|why| Error::Payload { of: self.to_string(), doing: "written", why })
    }

    /// Decodes as [`decode`](Self::decode) does, with every Avro value in the given form.
    ///
    /// # Errors
    /// [`Error::Payload`], with what does not fit and where.
    ///
    /// ```no_run
    /// # fn example(schema: &danube_sdk::Schema, payload: &[u8]) -> Result<(), danube_sdk::Error> {
    /// let shown: serde_json::Value = schema.decode_as(payload, danube_sdk::AvroJson::Natural)?;
    /// # let _ = shown;
    /// # Ok(())
    /// # }
    /// ```
    pub fn decode_as<T: DeserializeOwned>(
        &self,
        payload: &[u8],
        form: crate::AvroJson,
    ) -> Result<T, Error> {
        let decoded = self.codec.decode_as(payload, form);
        decoded.map_err(|why| Error::Payload { of: self.to_string(), doing: "read", why })
    }
}

impl fmt::Display for Schema {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "version {} of schema `{}`", self.version, self.subject)
    }
}

/// The payload of a value on `topic`, by its schema if it has one, else as JSON.
///
/// # Errors
/// [`Error::Payload`].
pub(crate) fn write<T: Serialize + ?Sized>(
    topic: &str,
    schema: Option<&Schema>,
    value: &T,
) -> Result<Bytes, Error> {
    let written = match schema {
        Some(schema) => schema.codec.encode(value),
        None => write_json(value),
    };
    written.map_err(|why| Error::Payload { of: place(topic, schema), doing: "written", why })
}

/// The value of a payload on `topic`, by its schema if it has one, else as JSON.
///
/// # Errors
/// [`Error::Payload`].
pub(crate) fn read<T: DeserializeOwned>(
    topic: &str,
    schema: Option<&Schema>,
    payload: &[u8],
) -> Result<T, Error> {
    let read = match schema {
        Some(schema) => schema.codec.decode(payload),
        None => read_json(payload),
    };
    read.map_err(|why| Error::Payload { of: place(topic, schema), doing: "read", why })
}

fn place(topic: &str, schema: Option<&Schema>) -> String {
    match schema {
        Some(schema) => format!("topic `{topic}`, {schema},"),
        None => format!("topic `{topic}`"),
    }
}

/// The value that a payload without a schema is.
///
/// # Errors
/// Why it is none.
fn read_json<T: DeserializeOwned>(payload: &[u8]) -> Result<T, String> {
    serde_json::from_slice(payload).map_err(|error| error.to_string())
}

/// The payload that a value without a schema is.
///
/// # Errors
/// Why it has no JSON form.
fn write_json<T: Serialize + ?Sized>(value: &T) -> Result<Bytes, String> {
    serde_json::to_vec(value).map(Bytes::from).map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests;
