//! Tests that the console and `danube ctl` show questions first, and that an answer reaches only
//! the wait that its sender has seen.

use super::{Browser, Response, XSS_PROBE};
use crate::harness::{Node, Run, danube};
use crate::puller::ctl;
use crate::results::permanent_error;
use crate::wire::within;
use crate::workers::{JOBS, LONG_TIME, start};
use danube_sdk::{Client, NewMessage, Outcome, Park, Step, Task, TaskResult, Worker};
use serde_json::{Value, json};
use std::time::Duration;

type Handled = Result<Outcome, Box<dyn std::error::Error + Send + Sync>>;

const RESUME: &str = "/operations/tasks/resume";
const SIGNAL: &str = "/operations/tasks/signal";
/// What each kind of task asks, one after the other.
const QUESTIONS: [&str; 2] = ["Refund 20 EUR?", "Refund 9000 EUR?"];

fn signal_of(question: usize) -> String {
    format!("x-danube-ask-{question:032x}")
}

/// Asks each of the questions as a workflow does.
async fn ask(task: &Task) -> Handled {
    let log = task.steps().await?;
    let is_open = |question: &usize| log.named("signal", &signal_of(*question)).count() == 0;
    let Some(open) = (0..QUESTIONS.len()).find(is_open) else { return Ok(Outcome::Done) };
    if log.next_index() as usize == open {
        record_question(task, open, QUESTIONS[open]).await?;
    }
    let reason = format!("waiting for signal {:?}; asks {:?}", signal_of(open), QUESTIONS[open]);
    Ok(Outcome::Park(Park::for_steps(reason, log.seen())))
}

async fn record_question(task: &Task, number: usize, text: &str) -> Result<(), danube_sdk::Error> {
    let value = TaskResult::json(&json!({"signal": signal_of(number), "question": text}))?;
    task.record(number as u32, Step::new("refund", value).tag("step")).await
}

/// Parks with a shortened question, one without its text, and a shortened one that the log lacks.
async fn ask_too_much(task: &Task) -> Handled {
    if task.steps().await?.next_index() == 0 {
        record_question(task, 0, &format!("Refund 20 EUR {XSS_PROBE} and 9000 more?")).await?;
        record_question(task, 1, "Close the account?").await?;
    }
    let names = [0, 2, 1].map(|question| format!("{:?}", signal_of(question))).join(" or ");
    let reason = format!("waiting for signal {names}; asks \"Refund 20 EUR…\", \"Pay 5…\"");
    Ok(Outcome::Park(Park::for_steps(reason, task.steps().await?.seen())))
}

async fn handle(task: Task) -> Handled {
    match &task.payload()[..] {
        b"ask" => ask(&task).await,
        b"long" => ask_too_much(&task).await,
        b"park" => {
            let question = QUESTIONS[usize::from(task.approved().is_some())];
            Ok(Outcome::Park(Park::yes_or_no(question)))
        }
        // A workflow's worker marks the failure of the last attempt as permanent.
        b"fail" if task.attempt() == 3 => Err(permanent_error().into()),
        b"fail" => Err("not yet".into()),
        _ => Ok(Outcome::Park(Park::for_signals(&["approval"], task.steps().await?.seen()))),
    }
}

struct Scene {
    node: Node,
    client: Client,
    _worker: Worker,
}

impl Scene {
    async fn start() -> Scene {
        let (node, client) = start().await;
        let worker = client.worker(JOBS, "workers").concurrency(8).retries(2);
        let worker = worker.backoff(Duration::from_millis(1)).start(handle).await.expect("starts");
        Scene { node, client, _worker: worker }
    }

    fn browser(&self) -> Browser<'_> {
        Browser { node: &self.node }
    }

    fn page(&self, path: &str) -> String {
        let response = self.browser().get(path);
        assert_eq!(response.status, 200, "{}", response.body);
        response.body
    }

    fn post(&self, path: &str, fields: &str) -> Response {
        self.browser().request("POST", path, "", fields)
    }

    /// Submits a form, and returns the page that the browser ends on.
    fn submit(&self, path: &str, fields: &str) -> String {
        let response = self.post(path, fields);
        if response.status == 303 { self.page(response.header("location")) } else { response.body }
    }

    fn json(&self, line: &str) -> Value {
        serde_json::from_str(&ctl(&self.node, &format!("{line} -o json"))).expect("JSON")
    }

    fn run(&self, line: &str) -> Run {
        let line = format!("ctl {line} --endpoint {}", self.node.addresses().admin);
        danube(&Vec::from_iter(line.split_whitespace()))
    }

    async fn until(&self, line: &str, is_reached: impl Fn(&Value) -> bool) -> Value {
        within(line, async {
            loop {
                let found = self.json(line);
                if is_reached(&found) {
                    return found;
                }
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        })
        .await
    }

    async fn publish(&self, payload: &'static str) -> String {
        self.client.submit(JOBS, NewMessage::new(payload)).await.expect("stored").to_string()
    }

    /// Waits until `task` is in another wait than `previous`, and returns its id.
    async fn next_wait(&self, task: &str, previous: &str) -> String {
        let wait_of = |found: &Value| found["tasks"][0]["wait_id"].as_str().map(str::to_owned);
        let is_new = |found: &Value| wait_of(found).is_some_and(|wait| wait != previous);
        wait_of(&self.until(&format!("tasks get {task}"), is_new).await).expect("parked")
    }

    /// Submits a task, and returns it with its first wait.
    async fn parked(&self, payload: &'static str) -> (String, String) {
        let task = self.publish(payload).await;
        let wait = self.next_wait(&task, "").await;
        (task, wait)
    }

    async fn signals(&self, task: &str) -> Vec<String> {
        let log = self.client.steps(task).await.expect("kept");
        let signals = log.entries.iter().filter(|entry| entry.kind == "signal");
        signals.map(|entry| String::from_utf8_lossy(&entry.value.payload()).into_owned()).collect()
    }
}

/// Returns the value of the attribute that follows `start` in `html`.
fn attribute(html: &str, start: &str) -> String {
    let (_, rest) = html.split_once(start).unwrap_or_else(|| panic!("no {start} in {html}"));
    rest.split('"').next().expect("a value").replace("&amp;", "&")
}

/// Returns the encoded hidden fields of the first form on `page` that has the button `label`.
fn form(page: &str, label: &str) -> String {
    let (before, _) = page
        .split_once(&format!(">{label}</button>"))
        .unwrap_or_else(|| panic!("no button {label} in {page}"));
    let (_, form) = before.rsplit_once("<form").expect("a form");
    let fields = form.split("<input type=\"hidden\"").skip(1).map(|input| {
        let value = attribute(input, "value=\"").replace('%', "%25").replace('&', "%26");
        format!("{}={value}", attribute(input, "name=\""))
    });
    Vec::from_iter(fields).join("&")
}

#[track_caller]
fn assert_has(text: &str, expected: &str) {
    assert!(text.contains(expected), "no {expected:?} in {text}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_form_for_a_signal_ends_only_the_wait_that_its_page_has_shown() {
    let scene = Scene::start().await;
    let (task, wait) = scene.parked("wait").await;
    let own_form = form(&scene.page(&format!("/tasks?id={task}")), "Send");
    let list = scene.page("/tasks?state=needs-input");
    let link = format!("{SIGNAL}{}", attribute(&list, &format!("href=\"{SIGNAL}")));
    let linked_form = form(&scene.page(&link), "Signal");
    let yes = |form: &str| scene.submit(SIGNAL, &format!("{form}&arg.name=approval&arg.value=yes"));
    assert_has(&yes(&linked_form), "Sent signal");
    let next = scene.next_wait(&task, &wait).await;

    let refusal = yes(&linked_form);
    let reopened = scene.page(&link);
    assert_has(&reopened, "The wait that you saw is over");
    for stale in [linked_form, own_form, form(&refusal, "Signal"), form(&reopened, "Signal")] {
        assert_has(&yes(&stale), "has moved on");
    }
    let stale = scene.run(&format!("tasks signal {task} approval yes --wait-id {wait}"));
    assert_has(&stale.stderr, "has moved on");
    assert_eq!(scene.signals(&task).await, ["true"]);

    // The empty form has shown no wait, so it shows one before it sends anything.
    let typed = format!("{}&arg.task={task}&arg.value=no", form(&scene.page(SIGNAL), "Signal"));
    assert_has(&scene.submit(SIGNAL, &format!("{typed}&arg.name=early")), "is not waiting for");
    let confirmation =
        form(&scene.submit(SIGNAL, &format!("{typed}&arg.name=approval")), "Confirm");
    assert_has(&scene.submit(SIGNAL, &confirmation), "Sent signal");
    scene.next_wait(&task, &next).await;
    assert_has(&scene.submit(SIGNAL, &confirmation), "has moved on");
    assert_eq!(scene.signals(&task).await, ["true", "false"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_repeated_approval_of_a_parked_task_does_not_answer_its_next_question() {
    let scene = Scene::start().await;
    let (task, wait) = scene.parked("park").await;
    let pages = ["/tasks?state=needs-input", "/tasks?id=jobs@0", "/tasks?root=/default/jobs@0"];
    let mut forms = Vec::from(pages.map(|path| form(&scene.page(path), "Approve")));
    let generic = form(&scene.page(&format!("{RESUME}?task={task}")), "Resume");
    forms.push(format!("{generic}&arg.answer=yes"));
    assert!(!scene.page(pages[0]).contains("http-equiv=\"refresh\""));
    let command = format!("tasks resume {task} --answer ANSWER --wait-id {wait}");
    assert_has(&ctl(&scene.node, &format!("tasks get {task}")), &command);

    assert_eq!(scene.post(RESUME, &forms[0]).status, 303);
    let next = scene.next_wait(&task, &wait).await;
    for stale in &forms {
        assert_has(&scene.submit(RESUME, stale), "has moved on");
    }
    assert_has(&scene.run(&command.replace("ANSWER", "yes")).stderr, "has moved on");
    let typed = format!("{}&arg.task={task}&arg.answer=yes", form(&scene.page(RESUME), "Resume"));
    assert_has(&scene.submit(RESUME, &typed), QUESTIONS[1]);
    assert_eq!(scene.next_wait(&task, &wait).await, next);
}

#[tokio::test(flavor = "multi_thread")]
async fn questions_come_before_the_tasks_that_merely_wait_for_a_signal() {
    let scene = Scene::start().await;
    for _ in 0..60 {
        scene.publish("wait").await;
    }
    let first = [scene.parked("ask").await.0, scene.parked("park").await.0];
    let depth = scene.until("tasks depth", |depth| depth["needs_input"] == 62).await;
    assert_eq!(depth["needs_answer"], 2);

    let ids = |filters: &str| {
        let listed = scene.json(&format!("tasks list {filters}"));
        let tasks = listed["tasks"].as_array().expect("a list").iter();
        Vec::from_iter(tasks.map(|task| task["id"].as_str().expect("an id").to_owned()))
    };
    for filters in ["", "--needs-input", "--state parked"] {
        let listed = ids(filters);
        assert_eq!((&listed[..2], listed.len()), (&first[..], 50), "{filters}");
    }
    for query in ["needs_answer=true", "needs_answer=true&cursor=start"] {
        let listed = scene.page(&format!("/v1/tasks?{query}"));
        let listed: Value = serde_json::from_str(&listed).expect("JSON");
        let tasks = listed["tasks"].as_array().expect("a list").iter();
        assert_eq!(json!(Vec::from_iter(tasks.map(|task| &task["id"]))), json!(first));
    }
    assert_eq!(ids("--needs-input --cursor start --limit 1"), ["/default/jobs@0"]);
    let table = ctl(&scene.node, "tasks list --needs-input");
    assert!(table.contains(r#"asks "Refund 20 EUR?""#) && !table.contains("x-danube"), "{table}");
    let page = scene.page("/tasks?state=needs-input");
    assert!(
        page.find(QUESTIONS[0]).expect("listed") < page.find("/default/jobs@0<").expect("idle")
    );

    let why = format!(
        "2 parked tasks are waiting for an answer, and 60 for a signal; `{}` asks {text:?}; `{}` \
         asks {text:?}",
        first[0],
        first[1],
        text = QUESTIONS[0]
    );
    let has_item = |overview: &Value| {
        let mut items = overview["attention"].as_array().expect("a list").iter();
        items.any(|item| item["code"] == "awaiting_answer" && item["why"] == why)
    };
    scene.until("overview", has_item).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_question_is_approved_once_and_a_spare_answer_is_reported() {
    let scene = Scene::start().await;
    let (task, wait) = scene.parked("ask").await;
    let approve = format!("tasks signal {task} {} yes", signal_of(0));
    assert_has(&ctl(&scene.node, &format!("tasks get {task}")), &approve);
    let resumed = scene.run(&format!("tasks resume {task} --answer yes"));
    assert!(resumed.code == 1 && resumed.stderr.contains(&approve), "{resumed:?}");

    let here = format!("/tasks?id={task}");
    let pages = [here.as_str(), "/tasks?state=needs-input", "/tasks?root=/default/jobs@0"];
    let forms = pages.map(|path| form(&scene.page(path), "Approve"));
    assert_has(&scene.submit(SIGNAL, &forms[0]), "Answered the question");
    scene.next_wait(&task, &wait).await;
    for stale in &forms {
        assert_has(&scene.submit(SIGNAL, stale), "The answer was dropped");
    }
    let spare = scene.run(&approve);
    assert!(spare.code == 1 && spare.stderr.contains("the answer was dropped"), "{spare:?}");

    let page = scene.page(&here);
    assert_has(&page, QUESTIONS[1]);
    scene.submit(SIGNAL, &form(&page, "Reject"));
    scene.client.result(&task, LONG_TIME).await.expect("done");
    assert_eq!(scene.signals(&task).await, ["true", "false"]);
    for timeline in [ctl(&scene.node, &format!("tasks get {task}")), scene.page(&here)] {
        let text = timeline.to_lowercase();
        assert!(text.contains("approved") && text.contains("rejected"), "{timeline}");
        assert!(timeline.contains(QUESTIONS[0]) && !text.contains("x-danube-ask"), "{timeline}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_command_says_what_an_answer_means_and_refuses_an_unclear_one() {
    let scene = Scene::start().await;
    let (task, wait) = scene.parked("ask").await;
    let answer = |question, value| format!("tasks signal {task} {} {value}", signal_of(question));
    for unclear in ["", "1", r#"{"approved":true}"#] {
        assert_has(&scene.run(&answer(0, unclear)).stderr, "nothing was sent");
    }
    let by_name = scene.run(&format!("tasks signal {task} refund yes"));
    assert_has(&by_name.stderr, &format!("run danube ctl {}", answer(0, "yes")));
    let wait = scene.next_wait(&task, &wait).await;
    assert_has(&scene.run(&answer(0, r#""yes""#)).stdout, "with an approval");
    scene.next_wait(&task, &wait).await;
    assert_has(&scene.run(&answer(1, r#""costly""#)).stdout, "with a rejection");
    assert_eq!(scene.signals(&task).await, ["true", "true", r#""costly""#]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_question_is_approved_only_where_its_text_is_shown() {
    let scene = Scene::start().await;
    let (task, _) = scene.parked("long").await;
    let list = scene.page("/tasks?state=needs-input");
    assert!(list.contains("Read and answer") && !list.contains(">Approve<"), "{list}");

    let page = scene.page(&format!("/tasks?id={task}"));
    let (summary, _) = page.split_once("Timeline").expect("a timeline");
    assert_has(summary, "&lt;/script&gt; and 9000 more?");
    assert_has(summary, "Close the account?");
    assert_eq!([">Approve<", ">Reject<"].map(|label| page.matches(label).count()), [2, 3]);
    assert!(!page.contains(XSS_PROBE), "{page}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_task_that_has_used_its_attempts_is_not_said_to_have_had_no_retry() {
    let scene = Scene::start().await;
    let task = scene.publish("fail").await;
    scene.client.result(&task, LONG_TIME).await.expect_err("fails");
    let here = format!("/tasks?id={task}");
    let page = scene.browser().wait_for(&here, "The task failed after 3 attempts.").await;
    for text in [page, ctl(&scene.node, &format!("tasks get {task}"))] {
        assert!(!text.contains("not retried") && !text.contains("permanent"), "{text}");
    }
}
