//! Handles the HTTP routes that look up a topic's schema (`:schema`) and convert payloads with a
//! schema (`/v1/encode`, `/v1/decode`). Converting needs the same permission as fetching the
//! schema.

use super::call::Call;
use super::json::error::Error;
use super::json::payload::{Base64, Payload, require_one_payload};
use super::response::json_response;
use axum::response::Response;
use danube_broker_access::guard::Caller;
use danube_broker_registry::convert::{Conversion, Converted, convert};
use danube_broker_registry::topic_config::no_subject;
use danube_core::{Fault, FaultKind, TopicName};
use danube_wire::proto::danube_schema::GetTopicSchemaConfigRequest;
use danube_wire::proto::stream::get_schema_request::Which;
use danube_wire::proto::stream::{
    GetSchemaRequest, GetSchemaResponse, GetTopicSchemaRequest, GetTopicSchemaResponse,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::num::NonZeroU32;
use std::ops::RangeInclusive;

/// Maximum number of payloads in one `/v1/encode` or `/v1/decode` request.
const PAYLOADS_MAX: usize = 1_000;
/// The numbers that a schema version can have.
pub(super) const VERSIONS: RangeInclusive<u64> = 1..=u32::MAX as u64;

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
    /// Only for `/v1/decode`: the version to read the payloads as, or `latest`. Avro data is
    /// resolved to it, JSON is validated against it, and Protobuf is decoded with it.
    reader_version: Option<ReaderVersion>,
    #[schemars(length(min = 1, max = 1000))]
    payloads: Vec<ConvertInput>,
}

#[derive(Clone, Copy, Deserialize, JsonSchema)]
#[serde(untagged, expecting = "expected a version number from 1, or `latest`")]
#[schemars(inline)]
enum ReaderVersion {
    Number(NonZeroU32),
    Named(NamedVersion),
}

#[derive(Clone, Copy, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(inline)]
enum NamedVersion {
    Latest,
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
    /// The version that the payloads were read as. Present only if the request has
    /// `reader_version`. Send it in later requests to keep the meaning of `latest` fixed.
    #[serde(skip_serializing_if = "Option::is_none")]
    reader_version: Option<u32>,
    /// The converted payload or an error for each payload, in request order. There is at least one
    /// result. If there are fewer results than payloads, send the remaining payloads again.
    results: Vec<ConvertResult>,
    /// From `/v1/encode`: the first value that is outside the range of its Avro logical type, so
    /// that some readers cannot decode its payload.
    #[serde(skip_serializing_if = "Option::is_none")]
    warning: Option<String>,
}

// Clients copy a result into a message, which refuses unknown fields. So add no field here.
#[derive(Serialize, JsonSchema)]
#[serde(untagged)]
enum ConvertResult {
    Converted(Payload),
    Refused { error: Error },
}

pub(super) async fn of_topic(call: Call) -> Result<Response, Fault> {
    let topic = TopicName::parse(&call.name)?;
    let is_for_producer = match call.query.get("for") {
        None => false,
        Some("producer") => true,
        Some(_) => return Err(Fault::invalid("query parameter `for` must be `producer`")),
    };
    let version = u32::try_from(call.query.number("version", VERSIONS)?).ok();
    let version = version.filter(|number| *number > 0);
    let (subject, is_enforced) = if let Some(subject) = call.query.get("subject") {
        (subject.to_owned(), None)
    } else if is_for_producer {
        let found = subject_for_producer(&call).await?;
        if found.subject.is_empty() {
            return Err(no_subject(&topic));
        }
        (found.subject, Some(found.is_enforced))
    } else {
        let found = configured_subject(&call).await?;
        (found.subject, Some(found.is_enforced))
    };
    let found = fetch(&call, Which::Subject(subject), version).await?;
    Ok(json_response(&TopicSchema {
        schema_id: found.schema_id,
        schema_version: found.version,
        subject: found.subject,
        r#type: found.schema_type,
        is_enforced,
    }))
}

async fn subject_for_producer(call: &Call) -> Result<GetTopicSchemaResponse, Fault> {
    let request = GetTopicSchemaRequest { topic: call.name.clone() };
    Ok(call.backend.native_schemas.get_topic_schema(&call.credentials, request).await?)
}

/// Reads the topic's subject from its settings, which needs `ManageSchema`.
async fn configured_subject(call: &Call) -> Result<GetTopicSchemaResponse, Fault> {
    let request = GetTopicSchemaConfigRequest { topic_name: call.name.clone() };
    let config = call.backend.registry.get_topic_schema_config(&call.credentials, request).await?;
    Ok(GetTopicSchemaResponse {
        subject: config.schema_subject,
        is_enforced: config.validation_policy.eq_ignore_ascii_case("enforce"),
    })
}

pub(super) async fn encode(call: Call) -> Result<Response, Fault> {
    let request: ConvertRequest = call.body.json()?;
    if request.reader_version.is_some() {
        return Err(Fault::invalid("`reader_version` is only for `/v1/decode`"));
    }
    convert_payloads(&call, request, |_| Conversion::Encode).await
}

pub(super) async fn decode(call: Call) -> Result<Response, Fault> {
    let request = call.body.json()?;
    convert_payloads(&call, request, |reader_version| Conversion::Decode { reader_version }).await
}

/// `conversion` gets the number of the request's reader version.
async fn convert_payloads(
    call: &Call,
    request: ConvertRequest,
    conversion: fn(Option<u32>) -> Conversion,
) -> Result<Response, Fault> {
    let ConvertRequest { schema_id, schema_version, reader_version, payloads } = request;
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
    let found = fetch(call, Which::SchemaId(schema_id), schema_version).await?;
    let reader_version = match reader_version {
        Some(wanted) => Some(find_reader_version(call, schema_id, wanted).await?),
        None => None,
    };
    let conversion = conversion(reader_version);
    let caller = Caller::identify(&call.backend.access, &call.credentials);
    let schemas = &call.backend.schemas;
    let outputs = convert(schemas, &caller, schema_id, found.version, conversion, inputs).await?;
    let warning = outputs.iter().flatten().find_map(|output| output.warning.clone());
    let results = outputs.into_iter().map(|output| match output {
        Ok(Converted { bytes, .. }) => ConvertResult::Converted(Payload::of(bytes)),
        Err(fault) => ConvertResult::Refused { error: fault.into() },
    });
    let results = results.collect();
    let r#type = found.schema_type;
    Ok(json_response(&ConvertResponse { r#type, reader_version, results, warning }))
}

async fn find_reader_version(call: &Call, id: u64, wanted: ReaderVersion) -> Result<u32, Fault> {
    let version = match wanted {
        ReaderVersion::Number(number) => Some(number.get()),
        ReaderVersion::Named(NamedVersion::Latest) => None,
    };
    Ok(fetch(call, Which::SchemaId(id), version).await?.version)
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
