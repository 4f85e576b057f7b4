//! Records the HTTP API: the operations in the broker's OpenAPI document, and the status and kind
//! of some errors.

use super::broker::Broker;
use super::facts::{Claim, Facts};
use super::http::Response;
use super::json_schema;
use serde_json::Value;

/// Requests that fail, as (path, headers, body). The topic `/default/missing` does not exist.
const REFUSED: [(&str, &str, &str); 5] = [
    ("/v1/settle", "", "not JSON"),
    ("/v1/settle", "Origin: https://example.com\r\n", "{}"),
    ("/v1/tasks", "", "{}"),
    ("/v1/unknown", "", "{}"),
    ("/v1/topics/default/missing:pull", "", r#"{"subscription":"s","must_exist":true}"#),
];

pub fn observe(broker: &Broker) -> Facts {
    let mut facts = Facts::default();
    let address = broker.address("http");
    let document = Response::get(address, "/v1/openapi.json").json();
    for (path, methods) in entries(&document["paths"]) {
        for (method, operation) in entries(methods) {
            let key = format!("{} {path}", method.to_uppercase());
            record_operation(&mut facts, &key, operation, &document);
        }
    }
    let error = &document["components"]["responses"]["Error"]["content"]["application/json"];
    json_schema::output(&mut facts, "error", &with_components(&error["schema"], &document));

    for (path, headers, body) in REFUSED {
        let key = format!("POST {path} {} {body}:", headers.trim_end()).replace("  ", " ");
        let response = Response::post_with(address, path, headers, body);
        facts.add(format!("{key} status"), Claim::equals(response.status()));
        facts.add(format!("{key} kind"), Claim::equals(&response.json()["error"]["kind"]));
    }
    facts
}

fn record_operation(facts: &mut Facts, key: &str, operation: &Value, document: &Value) {
    facts.add(format!("{key} id"), Claim::equals(&operation["operationId"]));
    let mut required = Vec::new();
    for parameter in operation["parameters"].as_array().into_iter().flatten() {
        let text = |field: &str| parameter[field].as_str().unwrap_or_default();
        let name = format!("{}:{}", text("in"), text("name"));
        json_schema::input(facts, &format!("{key} {name}"), &parameter["schema"]);
        if parameter["required"] == true {
            required.push(name);
        }
    }
    facts.add(format!("{key} requires"), Claim::at_most(required));

    for (media_type, content) in entries(&operation["requestBody"]["content"]) {
        let schema = with_components(&content["schema"], document);
        json_schema::input(facts, &format!("{key} request {media_type}"), &schema);
    }
    let success = &operation["responses"]["200"];
    for (name, _) in entries(&success["headers"]) {
        facts.add(format!("{key} response header {name}"), Claim::Exists);
    }
    for (media_type, content) in entries(&success["content"]) {
        // An event stream has the schema of its events' data in an extension.
        let schema = content.get("x-message-data").unwrap_or(&content["schema"]);
        let schema = with_components(schema, document);
        json_schema::output(facts, &format!("{key} response {media_type}"), &schema);
    }
}

fn entries(object: &Value) -> impl Iterator<Item = (&String, &Value)> {
    object.as_object().into_iter().flatten()
}

/// Returns `schema` as a document of its own, in which its references resolve.
fn with_components(schema: &Value, document: &Value) -> Value {
    let mut schema = schema.clone();
    schema["components"] = document["components"].clone();
    schema
}
