//! Tests of the console without a browser or a broker: rejected requests, escaping and error pages.

use crate::access::Access;
use crate::admin::find;
use crate::model::{TopicRow, TopicStats};
use crate::request::{PageRequest, topic_path};
use crate::server::{Console, Options, handle_for_test};
use axum::body::to_bytes;
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, header};
use danube_ops::Channel;
use tokio_util::sync::CancellationToken;

const HOSTILE: &str = "<script>alert('x')</script>\"&";

/// An address on which nothing listens, so every request to the broker fails.
const UNUSED_ADDRESS: &str = "127.0.0.1:1";

#[derive(Debug)]
struct AnyViewers;

impl crate::ViewerLimit for AnyViewers {
    fn admit(&self, _: Option<&str>) -> Result<Box<dyn Send + Sync>, String> {
        Ok(Box::new(()))
    }
}

fn console(access: Access) -> Console {
    let stopping = CancellationToken::new();
    let broker = Channel::from_static("http://127.0.0.1:1").connect_lazy();
    let viewers = std::sync::Arc::new(AnyViewers);
    Console::new(Options { broker, requires_sign_in: false, access, viewers, stopping })
}

struct TestResponse {
    status: StatusCode,
    headers: HeaderMap,
    text: String,
}

async fn send(
    console: &Console,
    method: Method,
    target: &str,
    headers: &[(&'static str, &str)],
    form: &str,
) -> TestResponse {
    let mut sent = HeaderMap::new();
    for (name, value) in headers {
        let value = HeaderValue::from_str(value).expect("a value");
        sent.insert(HeaderName::from_static(name), value);
    }
    let target = target.parse().expect("a target");
    let response = handle_for_test(console, method, target, sent, form.to_owned().into()).await;
    let status = response.status();
    let headers = response.headers().clone();
    let bytes = to_bytes(response.into_body(), 1 << 20).await.expect("a complete body");
    TestResponse { status, headers, text: String::from_utf8_lossy(&bytes).into_owned() }
}

async fn get(console: &Console, target: &str) -> TestResponse {
    send(console, Method::GET, target, &[], "").await
}

fn token(text: &str) -> String {
    let (_, rest) = text.split_once("name=\"token\" value=\"").expect("a form has a token");
    rest[..32].to_owned()
}

#[test]
fn pages_refer_only_to_existing_operations() {
    let sources = [
        include_str!("pages/access.rs"),
        include_str!("pages/apply.rs"),
        include_str!("pages/broker.rs"),
        include_str!("pages/charts.rs"),
        include_str!("pages/create.rs"),
        include_str!("pages/dead_letters.rs"),
        include_str!("pages/messages.rs"),
        include_str!("pages/namespaces.rs"),
        include_str!("pages/overview.rs"),
        include_str!("pages/schemas.rs"),
        include_str!("pages/seek.rs"),
        include_str!("pages/subscription.rs"),
        include_str!("pages/tasks/actions.rs"),
        include_str!("pages/tasks/detail.rs"),
        include_str!("pages/tasks/list.rs"),
        include_str!("pages/tasks/paging.rs"),
        include_str!("pages/tasks/schedules.rs"),
        include_str!("pages/tasks/tree.rs"),
        include_str!("pages/tasks/value.rs"),
        include_str!("pages/topic.rs"),
        include_str!("pages/topics.rs"),
        include_str!("pages/workers.rs"),
    ];
    let mut count = 0;
    for source in sources {
        let calls = source.match_indices("((\"").map(|(at, _)| source.split_at(at + 3));
        let is_op_call = |before: &str| {
            ["expect_op", "known", "read", ">"].iter().any(|end| before.ends_with(end))
        };
        for (_, rest) in calls.filter(|(before, _)| is_op_call(&before[..before.len() - 3])) {
            let words: Vec<&str> = rest.splitn(4, '"').collect();
            let noun = words[0];
            let verb = words[2];
            assert!(find(noun, verb).is_some(), "`{noun} {verb}` is not an operation");
            count += 1;
        }
    }
    assert!(count > 30, "only {count} were found");
}

#[test]
fn slashes_in_topic_names_are_encoded() {
    let path = topic_path("/agents/emea/planner", &["messages"]);
    assert_eq!(path, "/topics/agents/emea%2Fplanner/messages");
    let request = PageRequest::new(&path, None);
    assert_eq!(request.parts, ["topics", "agents", "emea/planner", "messages"]);
}

#[tokio::test]
async fn every_response_has_security_headers() {
    let console = console(Access::On);
    for (target, status) in [
        ("/operations", StatusCode::OK),
        ("/nowhere", StatusCode::NOT_FOUND),
        ("/topics/default/t", StatusCode::SERVICE_UNAVAILABLE),
        ("/assets/console.js", StatusCode::OK),
        ("/assets/../Cargo.toml", StatusCode::NOT_FOUND),
        ("/live/operations", StatusCode::NOT_FOUND),
        ("/outcomes/7", StatusCode::NOT_FOUND),
    ] {
        let response = get(&console, target).await;
        assert_eq!(response.status, status, "{target}");
        let policy = response.headers[header::CONTENT_SECURITY_POLICY].to_str().expect("text");
        assert!(policy.starts_with("default-src 'none'") && !policy.contains("unsafe"), "{target}");
        assert_eq!(response.headers[header::X_FRAME_OPTIONS], "DENY", "{target}");
        assert_eq!(response.headers[header::X_CONTENT_TYPE_OPTIONS], "nosniff", "{target}");
    }
}

#[tokio::test]
async fn pages_have_no_inline_code_or_external_resources() {
    let console = console(Access::On);
    for target in ["/operations", "/operations/topics/create", "/apply", "/nowhere", "/"] {
        let text = get(&console, target).await.text;
        for forbidden in
            [" style=", "<style", " onclick", " onload", "javascript:", "=\"http", "=\"//"]
        {
            assert!(!text.contains(forbidden), "{target} has {forbidden}");
        }
    }
}

#[tokio::test]
async fn attack_36_forged_forms_are_rejected() {
    let console = console(Access::On);
    let page = get(&console, "/operations/topics/delete").await.text;
    let form = format!("token={}&arg.topic=/default/t", token(&page));
    let path = "/operations/topics/delete";
    let post = |headers: &'static [(&'static str, &'static str)], form: String| {
        let console = &console;
        async move { send(console, Method::POST, path, headers, &form).await }
    };
    for (headers, form, why) in [
        (
            &[("host", UNUSED_ADDRESS)][..],
            "arg.topic=/default/t".to_owned(),
            "CSRF token is missing or invalid",
        ),
        (
            &[("host", UNUSED_ADDRESS)][..],
            format!("token={}&arg.topic=/d/t", "0".repeat(32)),
            "CSRF token",
        ),
        (
            &[("host", UNUSED_ADDRESS), ("origin", "http://evil.example")][..],
            form.clone(),
            "another origin",
        ),
        (&[("host", UNUSED_ADDRESS), ("origin", "null")][..], form.clone(), "another origin"),
        (
            &[("host", UNUSED_ADDRESS), ("sec-fetch-site", "cross-site")][..],
            form.clone(),
            "another origin",
        ),
        (
            &[("host", UNUSED_ADDRESS), ("sec-fetch-site", "same-site")][..],
            form.clone(),
            "another origin",
        ),
    ] {
        let response = post(headers, form).await;
        assert_eq!(response.status, StatusCode::FORBIDDEN, "{headers:?}");
        assert!(response.text.contains(why), "{headers:?}: {}", response.text);
    }
    // A valid form gets the confirmation page, because the operation is destructive.
    let same_origin = &[
        ("host", UNUSED_ADDRESS),
        ("origin", "http://127.0.0.1:1"),
        ("sec-fetch-site", "same-origin"),
    ];
    let response = post(same_origin, form).await;
    assert_eq!(response.status, StatusCode::OK);
    assert!(response.text.contains(">Confirm</button>"), "{}", response.text);
}

#[tokio::test]
async fn read_only_console_rejects_changes() {
    let console = console(Access::ReadOnly);
    let page = get(&console, "/operations/topics/create").await.text;
    assert!(page.contains("Read-only") && !page.contains(">Create</button>"), "{page}");
    let form = format!("token={}&arg.topic=/default/t", token(&page));
    let response = send(&console, Method::POST, "/operations/topics/create", &[], &form).await;
    assert_eq!(response.status, StatusCode::FORBIDDEN);
    assert!(response.text.contains("read-only"), "{}", response.text);
    // The theme can still be changed, because it is stored in the browser.
    let response =
        send(&console, Method::POST, "/theme", &[], &format!("{form}&theme=dark&then=/topics"))
            .await;
    assert_eq!(response.headers[header::LOCATION], "/topics");
    assert!(
        response.headers[header::SET_COOKIE].to_str().expect("text").starts_with("theme=dark;")
    );
    let external_redirect = format!("{form}&theme=x&then=//evil.example");
    let response = send(&console, Method::POST, "/theme", &[], &external_redirect).await;
    assert_eq!(response.headers[header::LOCATION], "/");
}

#[tokio::test]
async fn attack_36_hostile_text_is_escaped() {
    let console = console(Access::On);
    let encoded = "%3Cscript%3Ealert('x')%3C%2Fscript%3E%22%26";
    for target in [
        format!("/topics/default/{encoded}"),
        format!("/topics/default/t/messages/{encoded}"),
        format!("/schemas/{encoded}"),
        format!("/operations/topics/seek?topic={encoded}&then={encoded}"),
        format!("/{encoded}"),
    ] {
        let response = get(&console, &target).await;
        assert!(!response.text.contains("<script>"), "{target}");
    }
    let form = get(&console, &format!("/operations/topics/seek?topic={encoded}")).await.text;
    assert!(form.contains("&lt;script&gt;alert('x')&lt;/script&gt;&quot;&amp;"), "{form}");
    let row = TopicRow {
        topic: format!("/default/{HOSTILE}"),
        topics: 0,
        partitions: 0,
        delivery: HOSTILE.into(),
        intent: Some(HOSTILE.into()),
        wal_sync_mode: HOSTILE.into(),
        persistence: "wal".into(),
        figures: TopicStats::default(),
        dead_letters: 0,
        is_paused: false,
    };
    let table = crate::pages::table_of_topics(&[row]).into_string();
    assert!(!table.contains("<script>") && table.contains("&lt;script&gt;"), "{table}");
    assert!(table.contains("/topics/default/%3Cscript%3E"), "{table}");
}

#[tokio::test]
async fn unreachable_broker_gives_an_error_page() {
    let response = get(&console(Access::On), "/").await;
    assert_eq!(response.status, StatusCode::SERVICE_UNAVAILABLE);
    assert!(response.text.contains("Failed to read the broker overview"), "{}", response.text);
    assert!(response.text.contains("<h1>Unavailable</h1>"), "{}", response.text);
}

#[test]
fn only_loopback_addresses_are_writable_by_default() {
    let of = |text: &str| Access::default_for_address(text.parse().expect("an address"));
    assert_eq!(of("127.0.0.1:8080"), Access::On);
    assert_eq!(of("[::1]:8080"), Access::On);
    assert_eq!(of("0.0.0.0:8080"), Access::ReadOnly);
    assert_eq!(of("10.0.0.7:8080"), Access::ReadOnly);
    assert_eq!(Access::parse("read-only"), Some(Access::ReadOnly));
    assert_eq!(Access::parse("yes"), None);
}
