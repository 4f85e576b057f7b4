//! Fallback codec for builds without the `schemas` feature: supports only JSON and validates
//! nothing.

use super::{read_json, write_json};
use bytes::Bytes;
use danube_wire::proto::stream::GetSchemaResponse;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// The payload codec of builds without the `schemas` feature, which supports only JSON. It holds
/// the name of the schema type in order to reject other types.
#[derive(Debug)]
pub(super) struct Codec(String);

impl Codec {
    pub(super) fn from_response(response: &GetSchemaResponse) -> Codec {
        Codec(response.schema_type.clone())
    }

    fn unknown(&self) -> String {
        format!("schema type `{}` requires the `schemas` feature of danube-sdk", self.0)
    }

    pub(super) fn validate(&self, _payload: &[u8]) -> Result<(), String> {
        Ok(())
    }

    pub(super) fn encode<T: Serialize + ?Sized>(&self, value: &T) -> Result<Bytes, String> {
        match self.0.as_str() {
            "json_schema" => write_json(value),
            _ => Err(self.unknown()),
        }
    }

    pub(super) fn range_warning(&self, _payload: &[u8]) -> Option<String> {
        None
    }

    pub(super) fn is_decodable(&self, payload: &[u8]) -> bool {
        self.decode::<serde::de::IgnoredAny>(None, payload).is_ok()
    }

    pub(super) fn decode<T: DeserializeOwned>(
        &self,
        writer: Option<&Codec>,
        payload: &[u8],
    ) -> Result<T, String> {
        if writer.is_some() {
            return Err("a reader version requires the `schemas` feature of danube-sdk".to_owned());
        }
        match self.0.as_str() {
            "json_schema" => read_json(payload),
            _ => Err(self.unknown()),
        }
    }
}
