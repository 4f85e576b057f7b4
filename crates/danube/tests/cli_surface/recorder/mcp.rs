//! Observes the tools, prompts and resources of `danube mcp` over stdio.

use super::broker::Broker;
use super::facts::{Claim, Facts};
use super::json_schema;
use super::program::Program;
use serde_json::{Value, json};
use std::io::{BufRead, BufReader, Write};
use std::process::{Child, ChildStdout, Command, Stdio};

/// Records the tools, prompts and resources of `danube mcp`. Also returns the metrics reference
/// page, if the server offers it as a resource.
pub fn observe(program: &Program, broker: &Broker) -> (Facts, Option<String>) {
    let mut facts = Facts::default();
    let start = |flags: &[&str]| Server::start(broker.client(program, [&["mcp"], flags].concat()));
    for (level, flags) in [("read-only", &["--read-only"][..]), ("default", &[])] {
        for tool in start(flags).list("tools/list", "tools") {
            facts.add(format!("tool {} offered at", text(&tool["name"])), Claim::at_least([level]));
        }
    }
    let mut server = start(&["--allow-destructive"]);
    for tool in server.list("tools/list", "tools") {
        let key = format!("tool {}", text(&tool["name"]));
        facts.add(format!("{key} offered at"), Claim::at_least(["destructive"]));
        json_schema::input(&mut facts, &format!("{key} input"), &tool["inputSchema"]);
        json_schema::output(&mut facts, &format!("{key} output"), &tool["outputSchema"]);
        // A tool's aliases can be called but are not listed; they appear only in its description.
        let also = text(&tool["description"]).split_once("Also known as ");
        for name in also.into_iter().flat_map(|(_, names)| names.split(", ")) {
            facts.add(format!("{key} aliases"), Claim::at_least([name]));
        }
    }
    for prompt in server.list("prompts/list", "prompts") {
        let key = format!("prompt {}", text(&prompt["name"]));
        let arguments = prompt["arguments"].as_array().into_iter().flatten();
        let required = arguments.clone().filter(|argument| argument["required"] == true);
        let name = |argument: &Value| text(&argument["name"]).to_owned();
        facts.add(format!("{key} arguments"), Claim::at_least(arguments.map(name)));
        facts.add(format!("{key} requires"), Claim::at_most(required.map(name)));
    }
    for template in server.list("resources/templates/list", "resourceTemplates") {
        let key = format!("resource template {}", text(&template["uriTemplate"]));
        facts.add(key, Claim::equals(text(&template["mimeType"])));
    }
    let mut metrics_page = None;
    for uri in ["danube://topics/default/jobs", "danube://manifests/default", "danube://metrics"] {
        let read = server.call("resources/read", json!({ "uri": uri }));
        if let Some(content) = read["contents"].get(0) {
            facts.add(format!("resource {uri}"), Claim::equals(text(&content["mimeType"])));
            metrics_page = uri.ends_with("metrics").then(|| text(&content["text"]).to_owned());
        }
    }
    (facts, metrics_page)
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// A running `danube mcp` process that has completed the MCP initialization handshake.
pub struct Server {
    child: Child,
    responses: BufReader<ChildStdout>,
    last_id: u64,
}

impl Server {
    pub fn start(mut command: Command) -> Server {
        let command = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
        let mut child = command.spawn().expect("the binary can be run");
        let responses = BufReader::new(child.stdout.take().expect("piped"));
        let mut server = Server { child, responses, last_id: 0 };
        let client = json!({"name": "surface", "version": "1"});
        let hello =
            json!({"protocolVersion": "2025-06-18", "capabilities": {}, "clientInfo": client});
        server.call("initialize", hello);
        server.send(&json!({"jsonrpc": "2.0", "method": "notifications/initialized"}));
        server
    }

    fn send(&mut self, message: &Value) {
        let stdin = self.child.stdin.as_mut().expect("piped");
        stdin.write_all(format!("{message}\n").as_bytes()).expect("the server reads");
    }

    /// Sends a JSON-RPC request to the MCP server and returns its result, or null if it returns an
    /// error.
    pub fn call(&mut self, method: &str, params: Value) -> Value {
        self.last_id += 1;
        self.send(
            &json!({"jsonrpc": "2.0", "id": self.last_id, "method": method, "params": params}),
        );
        let mut line = String::new();
        self.responses.read_line(&mut line).expect("a pipe can be read");
        serde_json::from_str::<Value>(&line).expect("a JSON-RPC response")["result"].take()
    }

    fn list(&mut self, method: &str, field: &str) -> Vec<Value> {
        self.call(method, json!({}))[field].as_array().cloned().unwrap_or_default()
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // These calls fail only if the process has already exited.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
