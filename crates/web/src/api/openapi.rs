//! Generates the OpenAPI document from the table of routes and the JSON types.

use super::call::Call;
use super::json::error::ErrorResponse;
use super::response::{EVENT_STREAM, JSON, response};
use super::routes::{Content, Parameter, ROUTES, Route, schema};
use super::url::Target;
use axum::response::Response;
use danube_core::Fault;
use danube_wire::peer::BROKERS;
use schemars::SchemaGenerator;
use schemars::generate::SchemaSettings;
use serde_json::{Map, Value, json};
use std::sync::LazyLock;

pub(super) async fn serve(_: Call) -> Result<Response, Fault> {
    static DOCUMENT: LazyLock<String> = LazyLock::new(document);
    Ok(response(JSON, DOCUMENT.as_str().into()))
}

pub(super) fn document() -> String {
    let mut settings = SchemaSettings::draft2020_12();
    settings.definitions_path = "/components/schemas".into();
    let mut generator = settings.into_generator();
    let mut paths = Map::new();
    for route in ROUTES {
        let path = match route.target {
            Target::Topic(verb) => format!("/v1/topics/{{namespace}}/{{topic}}:{verb}"),
            Target::Task => "/v1/tasks/{namespace}/{topic}@{offset}".to_owned(),
            Target::TaskVerb(verb) => {
                format!("/v1/tasks/{{namespace}}/{{topic}}@{{offset}}:{verb}")
            }
            Target::Fixed(path) => path.to_owned(),
        };
        let method = route.method().to_lowercase();
        paths.insert(path, json!({method: operation(route, &mut generator)}));
    }
    let error = content(&Content::Json(schema::<ErrorResponse>), &mut generator);
    let mut document = json!({
        "openapi": "3.1.0",
        "info": {"title": "Danube HTTP API", "version": "1"},
        "security": [{"token": []}, {}],
        "paths": paths,
        "components": {
            "securitySchemes": {"token": {"type": "http", "scheme": "bearer"}},
            "responses": {"Error": {"description": "The request failed.", "content": error}},
            "schemas": generator.take_definitions(true),
        },
    });
    // Sort the JSON keys, because their order would otherwise depend on the Cargo features of
    // `serde_json`.
    document.sort_all_objects();
    format!("{document:#}\n")
}

fn operation(route: &Route, generator: &mut SchemaGenerator) -> Value {
    let mut parameters = path_parameters(route.target);
    parameters.extend(route.query.iter().map(|given| parameter(given, "query")));
    parameters.extend(route.headers.iter().map(|given| parameter(given, "header")));
    let error = json!({"$ref": "#/components/responses/Error"});
    let mut success =
        json!({"description": "Success.", "content": content(&route.response, generator)});
    if route.lists_brokers() {
        let description = "In a cluster, the brokers' HTTP addresses, separated by commas.";
        success["headers"] =
            json!({BROKERS: {"description": description, "schema": {"type": "string"}}});
    }
    let mut operation = json!({
        "operationId": route.id,
        "description": route.description,
        "parameters": parameters,
        "responses": {"200": success, "4XX": error, "5XX": error},
    });
    if route.target == Target::TaskVerb("output") {
        operation["responses"]["204"] = json!({"description": "The reader has the event `end`."});
    }
    if let Some(content) = content(&route.request, generator) {
        let is_required = !matches!(route.request, Content::Bytes);
        operation["requestBody"] = json!({"required": is_required, "content": content});
    }
    operation
}

fn path_parameters(target: Target<'_>) -> Vec<Value> {
    let required = |name: &str, schema: Value| {
        json!(
            {"name": name, "in": "path", "required": true, "schema": schema}
        )
    };
    let name = |example: &str| json!({"type": "string", "minLength": 1, "examples": [example]});
    let namespace = required("namespace", name("default"));
    let topic = required("topic", name("jobs"));
    let offset = required("offset", json!({"type": "integer", "minimum": 0}));
    match target {
        Target::Topic(_) => vec![namespace, topic],
        Target::Task | Target::TaskVerb(_) => vec![namespace, topic, offset],
        Target::Fixed(_) => Vec::new(),
    }
}

fn parameter(Parameter { name, range, description }: &Parameter, location: &str) -> Value {
    let schema = match range {
        Some(range) => json!({"type": "integer", "minimum": range.start(), "maximum": range.end()}),
        None => json!({"type": "string"}),
    };
    json!({"name": name, "in": location, "description": description, "schema": schema})
}

fn content(content: &Content, generator: &mut SchemaGenerator) -> Option<Value> {
    Some(match content {
        Content::None => return None,
        Content::Bytes => {
            json!({"application/octet-stream": {"schema": {"type": "string", "format": "binary"}}})
        }
        Content::Json(schema) => json!({JSON: {"schema": schema(generator)}}),
        // OpenAPI 3.1 has no keyword for the items of a stream.
        Content::Events(schema) => json!({EVENT_STREAM: {"x-message-data": schema(generator)}}),
    })
}
