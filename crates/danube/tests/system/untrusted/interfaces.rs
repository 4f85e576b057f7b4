//! Runs an operation with a document of arguments through each interface: in this process, the
//! command line, MCP and the console.

use crate::harness::{ENV, Node, Run, address, command, danube};
use danube_ops::tools::{ToolAccess, tools};
use danube_ops::{AdminClient, Credentials, OPS, Op, OpError, Reply};
use danube_wire::connect::Token;
use serde_json::{Map, Value, json};
use std::collections::{BTreeMap, VecDeque};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::process::{Child, ChildStdout, Stdio};
use tempfile::NamedTempFile;

pub type Arguments = Map<String, Value>;

/// Starts a broker that sees no credentials, endpoints or proxies of this machine.
pub fn start_broker(flags: &[&str]) -> Node {
    Node::start_under(&[ENV, "-i"], flags)
}

/// Returns the operation with this [`Op::name`].
pub fn operation(name: &str) -> &'static Op {
    OPS.iter().find(|op| op.name() == name).unwrap_or_else(|| panic!("no operation {name}"))
}

pub fn object(document: Value) -> Arguments {
    document.as_object().cloned().expect("an object")
}

/// Returns the arguments of the operation's example, without those that name files.
pub fn example(op: &Op) -> Arguments {
    let words = std::iter::once("verb").chain(op.spec.example.split_whitespace());
    let matches = op.command().try_get_matches_from(words).expect("an example parses");
    let schema = op.input_schema();
    let properties = schema["properties"].as_object().expect("an object");
    let given = properties.iter().filter_map(|(name, property)| {
        matches
            .value_source(name)
            .filter(|source| *source == clap::parser::ValueSource::CommandLine)?;
        let mut texts = matches.get_raw(name)?.map(|raw| raw.to_string_lossy().into_owned());
        let value = match property["type"].as_str() {
            Some("boolean") => true.into(),
            Some("array") => texts.collect(),
            _ => texts.next()?.into(),
        };
        Some((name.clone(), value))
    });
    given.collect()
}

/// Returns the values of an argument as text.
fn texts(value: &Value) -> Vec<String> {
    match value {
        Value::String(text) => vec![text.clone()],
        Value::Array(values) => values.iter().flat_map(texts).collect(),
        other => vec![other.to_string()],
    }
}

/// Returns the CA and token flags for a broker with auto-TLS, or no flags for a plaintext broker.
fn security_flags(node: &Node) -> Vec<String> {
    let tls = node.data_dir().join("tls");
    let flag = |name: &str, file: &str| format!("--{name}={}", tls.join(file).display());
    if node.addresses().admin.starts_with("https://") {
        vec![flag("ca", "ca.pem"), flag("token-file", "bootstrap_admin.token")]
    } else {
        Vec::new()
    }
}

/// Runs operations in the test process, which avoids the cost of spawning `danube ctl` for each.
pub struct Direct(pub AdminClient);

impl Direct {
    pub fn connect(node: &Node) -> Direct {
        let read =
            |file: &str| std::fs::read_to_string(node.data_dir().join("tls").join(file)).ok();
        let credentials = Credentials {
            ca: read("ca.pem").map(String::into_bytes),
            token: read("bootstrap_admin.token").map(|token| Token::fixed(token.trim())),
            ..Credentials::default()
        };
        Direct(AdminClient::new(node.addresses().admin.clone(), credentials))
    }

    pub async fn run(&self, op: &'static Op, arguments: &Arguments) -> Result<Reply, OpError> {
        op.read(arguments.clone().into())?.run(&self.0).await
    }

    /// Runs an operation that must succeed.
    pub async fn run_ok(&self, name: &str, arguments: Value) -> Reply {
        let reply = self.run(operation(name), &object(arguments)).await;
        reply.unwrap_or_else(|error| panic!("{name}: {error}"))
    }
}

/// Runs `danube ctl` against `node` with these arguments.
pub fn ctl(node: &Node, words: &[&str]) -> Run {
    let flags = security_flags(node);
    let mut all = vec!["ctl", "--endpoint", &node.addresses().admin];
    all.extend(flags.iter().map(String::as_str));
    danube(&[&all, words].concat())
}

/// Runs an operation through `danube ctl`.
pub fn ctl_operation(node: &Node, op: &Op, arguments: &Arguments, format: &str) -> Run {
    let mut flags = vec![format!("--output={format}")];
    let mut operands = vec!["--".to_owned()];
    for argument in op.command().get_arguments() {
        for text in arguments.get(argument.get_id().as_str()).map(texts).unwrap_or_default() {
            match argument.get_long() {
                Some(flag) if text == "true" => flags.push(format!("--{flag}")),
                Some(flag) => flags.push(format!("--{flag}={text}")),
                None => operands.push(text),
            }
        }
    }
    let (noun, verb) = op.spec.path;
    let words = noun.split_whitespace().chain([verb]);
    ctl(node, &words.chain(flags.iter().chain(&operands).map(String::as_str)).collect::<Vec<_>>())
}

/// `danube mcp` over stdio.
pub struct Mcp {
    child: Child,
    output: BufReader<ChildStdout>,
    /// The server's stderr, which is its audit log.
    stderr: NamedTempFile,
}

impl Mcp {
    pub fn start(node: &Node, level: &str) -> Mcp {
        let stderr = NamedTempFile::new().expect("a temporary file");
        let mut child = command()
            .args(["mcp", level, "--endpoint", &node.addresses().admin])
            .args(security_flags(node))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(stderr.reopen().expect("it exists"))
            .spawn()
            .expect("the binary was built for this test");
        let output = BufReader::new(child.stdout.take().expect("piped"));
        let mut mcp = Mcp { child, output, stderr };
        let client = json!({"name": "test", "version": "1"});
        let hello =
            json!({"protocolVersion": "2025-06-18", "capabilities": {}, "clientInfo": client});
        mcp.request("initialize", hello);
        mcp.send(&json!({"jsonrpc": "2.0", "method": "notifications/initialized"}));
        mcp
    }

    fn send(&mut self, message: &Value) {
        let input = self.child.stdin.as_mut().expect("piped");
        input.write_all(format!("{message}\n").as_bytes()).expect("the server reads");
    }

    /// Sends a JSON-RPC request and returns the whole response.
    pub fn request(&mut self, method: &str, params: Value) -> Value {
        self.send(&json!({"jsonrpc": "2.0", "id": 1, "method": method, "params": params}));
        let mut line = String::new();
        self.output.read_line(&mut line).expect("a pipe can be read");
        serde_json::from_str(&line).unwrap_or_else(|_| panic!("no response: {}", self.audit_log()))
    }

    pub fn call(&mut self, op: &Op, arguments: &Arguments) -> Value {
        let tool = tools(ToolAccess::Destructive).find(|tool| tool.op.spec.path == op.spec.path);
        let mut arguments = arguments.clone();
        arguments.insert("confirm_destructive".into(), true.into());
        let name = tool.expect("every operation is a tool").name();
        self.request("tools/call", json!({"name": name, "arguments": arguments}))
    }

    pub fn audit_log(&self) -> String {
        std::fs::read_to_string(self.stderr.path()).expect("text")
    }
}

impl Drop for Mcp {
    fn drop(&mut self) {
        // It may have ended already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// A response of the console.
pub struct Page {
    pub status: u16,
    pub location: Option<String>,
    pub html: String,
}

impl Page {
    /// Returns the text between each `before` and the next `after`, with HTML entities decoded.
    pub fn between(&self, before: &str, after: &str) -> Vec<String> {
        let unescape = |text: &str| {
            let entities = [("&lt;", "<"), ("&gt;", ">"), ("&quot;", "\""), ("&amp;", "&")];
            entities.iter().fold(text.to_owned(), |text, (from, to)| text.replace(from, to))
        };
        let parts = self.html.split(before).skip(1);
        parts.filter_map(|part| Some(unescape(part.split_once(after)?.0))).collect()
    }

    /// Returns the hidden fields of the first form that goes to `action`.
    pub fn hidden_fields(&self, action: &str) -> Vec<(String, String)> {
        let form = self.html.split(&format!("action=\"{action}\"")).nth(1).unwrap_or_default();
        let html = form.split("</form>").next().unwrap_or_default().to_owned();
        let form = Page { status: self.status, location: None, html };
        let fields = form.between("type=\"hidden\" name=\"", "\">").into_iter();
        let split = |field: String| {
            field.split_once("\" value=\"").map(|(name, value)| (name.to_owned(), value.to_owned()))
        };
        fields.filter_map(split).collect()
    }
}

/// A minimal HTTP client for the console of a broker without TLS.
pub struct Browser {
    host: String,
    token: String,
}

fn percent_encode(text: &str) -> String {
    let mut encoded = String::with_capacity(text.len());
    for byte in text.bytes() {
        if byte.is_ascii_alphanumeric() || byte == b'-' {
            encoded.push(char::from(byte));
        } else {
            encoded.push_str(&format!("%{byte:02X}"));
        }
    }
    encoded
}

impl Browser {
    pub fn open(node: &Node) -> Browser {
        let mut browser =
            Browser { host: address(&node.addresses().http).into(), token: "".into() };
        browser.token = browser.get("/apply").between("name=\"token\" value=\"", "\"").remove(0);
        browser
    }

    fn request(&self, method: &str, path: &str, body: &str) -> Page {
        let mut stream = TcpStream::connect(&self.host).expect("the broker listens");
        let request = format!(
            "{method} {path} HTTP/1.0\r\nHost: {}\r\nContent-Length: {}\r\n\r\n{body}",
            self.host,
            body.len()
        );
        stream.write_all(request.as_bytes()).expect("the broker reads");
        let mut response = String::new();
        stream.read_to_string(&mut response).expect("a response in UTF-8");
        let parts = response.split_once("\r\n\r\n");
        let (head, html) = parts.unwrap_or_else(|| panic!("no response to {method} {path}"));
        let location = head.lines().find_map(|line| line.strip_prefix("location: "));
        Page {
            status: head[9..12].parse().expect("a status code"),
            location: location.map(str::to_owned),
            html: html.to_owned(),
        }
    }

    pub fn get(&self, path: &str) -> Page {
        self.request("GET", path, "")
    }

    /// Sends a form and follows its redirect.
    pub fn post(&self, path: &str, fields: &[(String, String)]) -> Page {
        let encode =
            |(name, value): &(String, String)| format!("&{name}={}", percent_encode(value));
        let fields: String = fields.iter().map(encode).collect();
        let page = self.request("POST", path, &format!("token={}{fields}", self.token));
        page.location.as_ref().map(|location| self.get(location)).unwrap_or(page)
    }

    /// Submits the form of an operation and confirms it if prompted. Returns each response page.
    pub fn submit(&self, op: &Op, arguments: &Arguments) -> Vec<Page> {
        let (noun, verb) = op.spec.path;
        let path = format!("/operations/{}/{verb}", percent_encode(noun)).replace("//", "/");
        let mut fields = vec![("whole".to_owned(), "yes".to_owned())];
        let field =
            |(name, value): (&String, &Value)| (format!("arg.{name}"), texts(value).join("\n"));
        fields.extend(arguments.iter().map(field));
        let page = self.post(&path, &fields);
        let needs_confirmation = page.html.contains("name=\"confirmed\"");
        let outcome = needs_confirmation.then(|| self.post(&path, &page.hidden_fields(&path)));
        [page].into_iter().chain(outcome).collect()
    }

    /// Returns every page reachable from the overview, keyed by path. Only the first query string
    /// of each path is fetched, so pagination links are not followed.
    pub fn crawl(&self) -> BTreeMap<String, Page> {
        let mut pages = BTreeMap::new();
        let mut waiting = VecDeque::from(["/".to_owned()]);
        while let Some(target) = waiting.pop_front() {
            let path = target.split(['?', '#']).next().unwrap_or_default().to_owned();
            if !path.starts_with('/') || path.starts_with("/assets") || pages.contains_key(&path) {
                continue;
            }
            let page = self.get(target.split('#').next().unwrap_or_default());
            waiting.extend(page.between(" href=\"", "\""));
            pages.insert(path, page);
        }
        pages
    }
}
