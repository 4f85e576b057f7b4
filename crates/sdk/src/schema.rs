//! Registry schemas, and the encoding, decoding and validation of payloads with them.
//!
//! A message carries only its schema's id and version. The schema languages are implemented by
//! `danube-schema`, behind the `schemas` feature.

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

/// One version of a schema from the schema registry.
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
    pub(crate) fn from_response(response: GetSchemaResponse) -> Schema {
        let codec = Codec::from_response(&response);
        Schema {
            id: response.schema_id,
            version: response.version,
            subject: response.subject,
            kind: response.schema_type,
            definition: response.definition,
            codec,
        }
    }

    /// Returns the schema id that messages carry. All versions of a subject share it.
    pub fn id(&self) -> u64 {
        self.id
    }

    /// Returns the version within the subject, starting at 1.
    pub fn version(&self) -> u32 {
        self.version
    }

    /// Returns the name of the subject that the schema is registered under.
    pub fn subject(&self) -> &str {
        &self.subject
    }

    /// Returns the schema type: `json_schema`, `avro`, `protobuf`, `string`, `number` or `bytes`.
    pub fn kind(&self) -> &str {
        &self.kind
    }

    /// Returns the schema definition exactly as it was registered.
    pub fn definition(&self) -> &Bytes {
        &self.definition
    }

    /// Encodes a value as a payload: an Avro datum, a Protobuf message or validated JSON.
    ///
    /// Values of Avro logical types are given as readable strings, such as `"12.50"` for a decimal
    /// or `"2026-03-01"` for a date. A date, time or timestamp may also be given as its underlying
    /// number.
    ///
    /// # Errors
    /// Returns [`Error::Payload`] with the location and cause of the mismatch.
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

    /// Validates a payload against the schema and decodes it.
    ///
    /// An Avro date, time or timestamp decodes as a string if the target field is a string, and
    /// otherwise as its underlying number. A decimal, UUID or duration decodes as a readable
    /// string, such as `"12.50"`.
    ///
    /// # Errors
    /// Returns [`Error::Payload`] with the location and cause of the mismatch.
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
        self.codec.decode(None, payload).map_err(|why| Error::Payload {
            of: of(),
            doing: "read",
            why,
        })
    }

    /// Checks that `payload` matches the schema. If this crate is built without the `schemas`
    /// feature, nothing is checked and the call always succeeds.
    ///
    /// # Errors
    /// Returns [`Error::Payload`] with the location and cause of the mismatch.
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

    /// Describes the first value of an Avro payload that is outside the range of its logical type,
    /// such as a time of 34 hours. Such a payload is valid, but some readers cannot decode it.
    ///
    /// ```no_run
    /// # fn example(schema: &danube_sdk::Schema, payload: &[u8]) {
    /// if let Some(warning) = schema.range_warning(payload) {
    ///     eprintln!("{warning}");
    /// }
    /// # }
    /// ```
    pub fn range_warning(&self, payload: &[u8]) -> Option<String> {
        self.codec.range_warning(payload)
    }

    /// Validates a payload in the client before publishing. A mismatch gives `FaultKind::Invalid`,
    /// the same error kind as when the broker rejects the payload.
    pub(crate) fn validate_for_publish(&self, topic: &str, payload: &[u8]) -> Result<(), Error> {
        self.codec.validate(payload).map_err(|why| {
            let doing = format!("message for topic `{topic}`");
            let reason = format!("the payload does not match {self}: {why}");
            Error::refused(FaultKind::Invalid, &doing, reason)
        })
    }
}

#[cfg(feature = "schemas")]
impl Schema {
    /// Encodes a value like [`encode`](Self::encode). `form` selects how `value` represents Avro
    /// logical types and unions.
    ///
    /// # Errors
    /// Returns [`Error::Payload`] with the location and cause of the mismatch.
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

    /// Decodes a payload like [`decode`](Self::decode). `form` selects how the result represents
    /// Avro logical types and unions.
    ///
    /// # Errors
    /// Returns [`Error::Payload`] with the location and cause of the mismatch.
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
        let decoded = self.codec.decode_as(None, payload, form);
        decoded.map_err(|why| Error::Payload { of: self.to_string(), doing: "read", why })
    }

    /// Decodes a payload that was written with `writer` like [`decode_as`](Self::decode_as), with
    /// this schema as the [reader version](crate::ConsumerBuilder::reader_version).
    ///
    /// # Errors
    /// Returns [`Error::Payload`] with the location and cause of the mismatch.
    ///
    /// ```no_run
    /// # async fn run(client: danube_sdk::Client, old: &[u8]) -> Result<(), danube_sdk::Error> {
    /// let writer = client.schema(17, 1).await?;
    /// let reader = client.schema(17, 2).await?;
    /// let new: serde_json::Value = reader.decode_from(&writer, old, Default::default())?;
    /// # let _ = new;
    /// # Ok(())
    /// # }
    /// ```
    pub fn decode_from<T: DeserializeOwned>(
        &self,
        writer: &Schema,
        payload: &[u8],
        form: crate::AvroJson,
    ) -> Result<T, Error> {
        let decoded = self.codec.decode_as(Some(&writer.codec), payload, form);
        decoded.map_err(|why| Error::Payload { of: self.to_string(), doing: "read", why })
    }
}

impl fmt::Display for Schema {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "version {} of schema `{}`", self.version, self.subject)
    }
}

/// Encodes a value with `schema`, or as JSON if there is none. `topic` is used in the error.
pub(crate) fn write<T: Serialize + ?Sized>(
    topic: &str,
    schema: Option<&Schema>,
    value: &T,
) -> Result<Bytes, Error> {
    let written = match schema {
        Some(schema) => schema.codec.encode(value),
        None => write_json(value),
    };
    written.map_err(|why| Error::Payload {
        of: describe_target(topic, schema),
        doing: "written",
        why,
    })
}

/// Decodes a payload with `schema`, or as JSON if there is none. `topic` is used in the error.
pub(crate) fn read<T: DeserializeOwned>(
    topic: &str,
    schema: Option<&Schema>,
    payload: &[u8],
) -> Result<T, Error> {
    let read = match schema {
        Some(schema) => schema.codec.decode(None, payload).map_err(|why| {
            if !schema.codec.is_decodable(payload) {
                return why;
            }
            format!(
                "{why}; if the type is that of another version, set \
                 `ConsumerBuilder::reader_version`"
            )
        }),
        None => read_json(payload),
    };
    read.map_err(|why| Error::Payload { of: describe_target(topic, schema), doing: "read", why })
}

/// Decodes a payload that was written with `writer`, as `reader` reads it.
pub(crate) fn read_from<T: DeserializeOwned>(
    topic: &str,
    reader: &Schema,
    writer: &Schema,
    payload: &[u8],
) -> Result<T, Error> {
    reader.codec.decode(Some(&writer.codec), payload).map_err(|why| Error::Payload {
        of: describe_target(topic, Some(writer)),
        doing: "read",
        why: format!("with reader version {}: {why}", reader.version),
    })
}

fn describe_target(topic: &str, schema: Option<&Schema>) -> String {
    match schema {
        Some(schema) => format!("topic `{topic}`, {schema},"),
        None => format!("topic `{topic}`"),
    }
}

fn read_json<T: DeserializeOwned>(payload: &[u8]) -> Result<T, String> {
    serde_json::from_slice(payload).map_err(|error| error.to_string())
}

fn write_json<T: Serialize + ?Sized>(value: &T) -> Result<Bytes, String> {
    serde_json::to_vec(value).map(Bytes::from).map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests;
