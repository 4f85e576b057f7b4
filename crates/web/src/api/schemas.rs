//! Handles the HTTP routes that look up a topic's schema (`:schema`) and convert payloads with a
//! schema (`/v1/encode`, `/v1/decode`). Converting needs the same permission as fetching the
//! schema.

use super::call::Call;
use super::json::error::Error;
use super::json::payload::{Base64, Payload, require_one_payload};
use super::response::json_response;
use axum::response::Response;
use danube_broker_access::guard::Caller;
use danube_broker_registry::convert::{Conversion, convert};
use danube_core::{Fault, FaultKind, TopicName};
use danube_wire::proto::danube_schema::GetTopicSchemaConfigRequest;
use danube_wire::proto::stream::get_schema_request::Which;
use danube_wire::proto::stream::{GetSchemaRequest, GetSchemaResponse};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Maximum number of payloads in one `/v1/encode` or `/v1/decode` request.
const PAYLOADS_MAX: usize = 1_000;

#[derive(Serialize, JsonSchema)]
pub(super) struct TopicSchema {
    schema_id: u64,
    schema_version: u32,
    subject: String,
    /// The type of the schema: `avro`, `json_schema`, `protobuf`, `string`, `number` or `bytes`.
    r#type: String,
    /// Whether the topic's schema validation policy is `enforce`. Absent if the request has the
    /// `subject` query parameter.
    #[serde(skip_serializing_if = "Option::is_none")]
    is_enforced: Option<bool>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct ConvertRequest {
    schema_id: u64,
    /// The version of the schema to convert the payloads with; by default the latest.
    schema_version: Option<u32>,
    #[schemars(length(min = 1, max = 1000))]
    payloads: Vec<ConvertInput>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, expecting = "an object with `text` or `base64`")]
#[schemars(transform = require_one_payload)]
struct ConvertInput {
    text: Option<String>,
    base64: Option<Base64>,
}

#[derive(Serialize, JsonSchema)]
pub(super) struct ConvertResponse {
    /// The type of the schema that was used for the conversion, such as `avro`.
    r#type: String,
    /// The converted payload or an error for each payload, in request order. There is at least one
    /// result. If there are fewer results than payloads, send the remaining payloads again.
    results: Vec<ConvertResult>,
}

#[derive(Serialize, JsonSchema)]
#[serde(untagged)]
enum ConvertResult {
    Converted(Payload),
    Refused { error: Error },
}

pub(super) async fn of_topic(call: Call) -> Result<Response, Fault> {
    TopicName::parse(&call.name)?;
    let (subject, is_enforced) = if let Some(subject) = call.query.get("subject") {
        (subject.to_owned(), None)
    } else {
        let request = GetTopicSchemaConfigRequest { topic_name: call.name.clone() };
        let config =
            call.backend.registry.get_topic_schema_config(&call.credentials, request).await?;
        (config.schema_subject, Some(config.validation_policy.eq_ignore_ascii_case("enforce")))
    };
    let found = fetch(&call, Which::Subject(subject), None).await?;
    Ok(json_response(&TopicSchema {
        schema_id: found.schema_id,
        schema_version: found.version,
        subject: found.subject,
        r#type: found.schema_type,
        is_enforced,
    }))
}

pub(super) async fn encode(call: Call) -> Result<Response, Fault> {
    convert_payloads(call, Conversion::Encode).await
}

pub(super) async fn decode(call: Call) -> Result<Response, Fault> {
    convert_payloads(call, Conversion::Decode).await
}

async fn convert_payloads(call: Call, conversion: Conversion) -> Result<Response, Fault> {
    let ConvertRequest { schema_id, schema_version, payloads } = call.body.json()?;
    let count = payloads.len();
    if !(1..=PAYLOADS_MAX).contains(&count) {
        return Err(Fault::invalid(format!(
            "the request has {count} payloads; give 1 to {PAYLOADS_MAX}"
        )));
    }
    let mut inputs = Vec::with_capacity(count);
    for (index, ConvertInput { text, base64 }) in payloads.into_iter().enumerate() {
        inputs.push(Payload { text, base64 }.into_bytes(format_args!("payloads[{index}]"))?);
    }
    let found = fetch(&call, Which::SchemaId(schema_id), schema_version).await?;
    let caller = Caller::identify(&call.backend.access, &call.credentials);
    let schemas = &call.backend.schemas;
    let outputs = convert(schemas, &caller, schema_id, found.version, conversion, inputs).await?;
    let results = outputs.into_iter().map(|output| match output {
        Ok(bytes) => ConvertResult::Converted(Payload::of(bytes)),
        Err(fault) => ConvertResult::Refused { error: fault.into() },
    });
    Ok(json_response(&ConvertResponse { r#type: found.schema_type, results: results.collect() }))
}

async fn fetch(
    call: &Call,
    which: Which,
    version: Option<u32>,
) -> Result<GetSchemaResponse, Fault> {
    let request = GetSchemaRequest { which: Some(which), version };
    let get = || call.backend.native_schemas.get_schema(&call.credentials, request.clone());
    match get().await.map_err(Fault::from) {
        // The schema version may have just been registered through another broker, so let the local
        // catalog replica catch up and try once more.
        Err(fault) if fault.kind == FaultKind::NotFound => {
            call.backend.catalog.catch_up().await;
            Ok(get().await?)
        }
        found => found,
    }
}
