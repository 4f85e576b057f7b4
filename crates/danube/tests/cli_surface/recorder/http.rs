//! Discovers the HTTP routes of a broker: health probes, metrics, console pages and operation
//! forms.

use super::broker::Broker;
use super::facts::{Claim, Facts};
use super::program::{Program, between};
use std::collections::BTreeSet;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;

/// URL paths to request, with the names of objects that `scenario.txt` creates. Those that the
/// broker serves are recorded.
const PAGES: [&str; 45] = [
    "/healthz",
    "/readyz",
    "/metrics",
    "/assets/console.css",
    "/assets/console.js",
    "/assets/icon.svg",
    "/",
    "/live/",
    "/live/topics",
    "/topics",
    "/topics?search=jobs&sort=name",
    "/topics/new",
    "/topics/default/jobs",
    "/topics/default/jobs/messages",
    "/topics/default/items/messages/0",
    "/topics/default/jobs/settings",
    "/topics/default/jobs-dlq/dead-letters",
    "/topics/default/jobs/subscriptions/workers",
    "/topics/default/jobs/subscriptions/workers/seek",
    "/tasks",
    "/schemas",
    "/schemas/items",
    "/namespaces",
    "/namespaces/default",
    "/access",
    "/broker",
    "/cluster",
    "/apply",
    "/operations",
    "/operations/overview",
    "/operations/topics/create",
    "/edge",
    "/lakehouse",
    "/tasks/schedules",
    "/tasks?state=done",
    "/tasks?id=/default/results@0",
    "/topics/default/results-dlq/dead-letters",
    "/v1/openapi.json",
    "/workers",
    "/tasks?state=held",
    "/tasks?state=needs-input",
    "/tasks?queue=/default/chats&signal=message&limit=1",
    "/tasks?id=/default/chats@name:bob",
    "/tasks/value?id=/default/results@1&position=1",
    "/tasks/download?id=/default/results@1&position=1",
];

pub fn observe(program: &Program, broker: &Broker) -> Facts {
    let mut facts = Facts::default();
    let address = broker.address("http");
    let index = Response::get(address, "/operations").body();
    let links = index.split("href=\"").filter_map(|rest| rest.split('"').next());
    let forms = links.filter(|link| link.starts_with("/operations/"));
    for path in forms.chain(PAGES).collect::<BTreeSet<_>>() {
        Response::get(address, path).record(&format!("GET {path}"), &mut facts);
    }

    let page = Response::get(address, "/operations/topics/create").body();
    let token = between(&page, "name=\"token\" value=\"", "\"").unwrap_or_default();
    for (path, fields) in [
        ("/theme", "theme=dark"),
        ("/apply", "manifest=topics%3A+%5B%5D"),
        ("/operations/namespaces/create", "arg.name=posted"),
    ] {
        let response = Response::post(address, path, &format!("token={token}&{fields}"));
        response.record(&format!("POST {path} {fields}"), &mut facts);
    }

    let secured = Broker::start(program, &["--auth-mode=auto-tls", "--data-dir=secured"]);
    if !secured.ready_line.is_empty() {
        for path in ["/healthz", "/readyz", "/sign-in"] {
            let response = Response::get(secured.address("http"), path);
            response.record(&format!("secured GET {path}"), &mut facts);
        }
    }
    facts
}

/// An HTTP response of which only the status line and headers have been read. The body is read on
/// demand, because an event stream never ends.
pub struct Response {
    head: String,
    stream: BufReader<TcpStream>,
}

impl Response {
    pub fn get(address: &str, path: &str) -> Response {
        Response::to(address, &format!("GET {path} HTTP/1.0\r\nHost: {address}\r\n\r\n"))
    }

    fn post(address: &str, path: &str, form: &str) -> Response {
        let headers = "Content-Type: application/x-www-form-urlencoded\r\n";
        Response::post_with(address, path, headers, form)
    }

    /// Posts `body`. Each line of `headers` ends in CRLF.
    pub fn post_with(address: &str, path: &str, headers: &str, body: &str) -> Response {
        let request = format!(
            "POST {path} HTTP/1.0\r\nHost: {address}\r\nContent-Length: {}\r\n{headers}\r\n{body}",
            body.len()
        );
        Response::to(address, &request)
    }

    fn to(address: &str, request: &str) -> Response {
        let mut stream = TcpStream::connect(address).expect("the broker listens");
        stream.write_all(request.as_bytes()).expect("the broker reads");
        let mut stream = BufReader::new(stream);
        let mut head = String::new();
        while stream.read_line(&mut head).expect("a head is text") > "\r\n".len() {}
        Response { head, stream }
    }

    pub fn body(mut self) -> String {
        let mut body = String::new();
        self.stream.read_to_string(&mut body).expect("a body is text");
        body
    }

    /// Returns the body as JSON, or null if it is not JSON.
    pub fn json(self) -> serde_json::Value {
        serde_json::from_str(&self.body()).unwrap_or_default()
    }

    pub fn status(&self) -> &str {
        self.head.split(' ').nth(1).unwrap_or_default()
    }

    pub fn header(&self, name: &str) -> Option<&str> {
        let mut headers = self.head.lines().filter_map(|line| line.split_once(": "));
        headers.find(|(found, _)| found.eq_ignore_ascii_case(name)).map(|(_, value)| value)
    }

    /// Records the response's status code and media type, if the status is 2xx or 3xx.
    fn record(&self, key: &str, facts: &mut Facts) {
        let status = self.status();
        let kind = self.header("content-type").unwrap_or_default();
        let kind = kind.split(';').next().unwrap_or_default();
        if status.starts_with(['2', '3']) {
            facts.add(key, Claim::equals(format!("{status} {kind}").trim_end()));
        }
    }
}
