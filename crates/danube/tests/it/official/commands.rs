//! Runs the command lines of the upstream documentation in a shell, page by page.
//!
//! The data and the order are our own. Every flag that a page documents appears in a row. Each row
//! pairs a command line with text that its output must contain.

use crate::harness::{DANUBE, Node, Run, SH, danube_ok};
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};

/// Runs command lines in a temporary directory, with `danube` on `PATH` and pointed at `node`.
struct Shell<'a> {
    node: &'a Node,
    dir: tempfile::TempDir,
}

impl<'a> Shell<'a> {
    fn new(node: &'a Node) -> Shell<'a> {
        Shell { node, dir: tempfile::tempdir().expect("a temporary directory can be made") }
    }

    fn command(&self, line: &str) -> Command {
        let bin = Path::new(DANUBE).parent().expect("a binary is in a directory");
        let path = std::env::var("PATH").unwrap_or_default();
        let mut command = Command::new(SH);
        command.args(["-c", line]).current_dir(self.dir.path()).stdin(Stdio::null());
        for (name, _) in std::env::vars_os() {
            if name.to_string_lossy().starts_with("DANUBE_") {
                command.env_remove(name);
            }
        }
        command
            .env("PATH", format!("{}:{path}", bin.display()))
            .env("DANUBE_ADMIN_ENDPOINT", &self.node.addresses().admin)
            .env("DANUBE_SERVICE_ADDR", &self.node.addresses().broker);
        command
    }

    fn run(&self, line: &str) -> Run {
        self.command(line).output().expect("sh is installed").into()
    }

    /// Asserts that each command line succeeds and prints its expected text.
    #[track_caller]
    fn page(&self, name: &str, rows: &[(&str, &str)]) {
        for (line, expected) in rows {
            let run = self.run(line);
            assert_eq!(run.code, 0, "{name}: {line}\n{}{}", run.stdout, run.stderr);
            assert!(
                run.stdout.contains(expected),
                "{name}: {line}\n{expected:?} is not in {}",
                run.stdout
            );
        }
    }
}

#[test]
fn resources() {
    let node = Node::start();
    let shell = Shell::new(&node);
    shell.page(
        "namespaces",
        &[
            ("danube ctl namespaces create shop", ""),
            ("danube ctl namespaces policies shop --output json", "max_message_size"),
            ("danube ctl topics create /shop/orders --dispatch-strategy reliable", "/shop/orders"),
            ("danube ctl namespaces topics shop", "/shop/orders"),
            ("danube ctl namespaces create empty && danube ctl namespaces delete empty", ""),
        ],
    );
    shell.page(
        "topics",
        &[
            (
                "danube ctl topics create clicks --namespace shop --dispatch-strategy non_reliable",
                "/shop/clicks",
            ),
            ("danube ctl topics create /shop/carts --partitions 3", "/shop/carts-part-2"),
            ("danube ctl topics create /shop/mails --intent agent_task_queue", "/shop/mails-dlq"),
            (
                "danube ctl topics create /shop/emea/returns.v2 --intent event_stream",
                "/shop/emea/returns.v2",
            ),
            ("danube ctl topics list --namespace shop", "/shop/carts"),
            ("danube ctl topics list --namespace shop --output json", "\"/shop/clicks\""),
            (
                "id=$(danube ctl brokers list -o json); id=${id#*broker_id}; id=${id%%,*}; \
                 id=${id#*: }; id=${id#?}; danube ctl topics list --broker ${id%?}",
                "/shop/mails",
            ),
            ("danube ctl topics describe /shop/mails", "Intent: task_queue (delivery=reliable"),
            ("danube ctl topics describe mails --namespace shop --output json", "\"task_queue\""),
            ("danube ctl topics unload /shop/mails", ""),
            ("danube ctl topics delete /shop/clicks", ""),
        ],
    );
    shell.page(
        "subscriptions",
        &[
            ("danube ctl topics create-subscription /shop/orders -s billing", ""),
            ("danube ctl topics subscriptions /shop/orders", "billing"),
            ("danube ctl topics subscriptions /shop/orders --output json", "\"billing\""),
            (
                "danube ctl topics set-failure-policy /shop/orders --subscription billing \
                 --max-redelivery-count 8 --ack-timeout-ms 45000 --base-redelivery-delay-ms 1000 \
                 --max-redelivery-delay-ms 60000 --backoff-strategy exponential --poison-policy \
                 block",
                "",
            ),
            ("danube ctl topics get-failure-policy /shop/orders -s billing", "45000"),
            (
                "danube ctl topics get-failure-policy /shop/orders -s billing --output json",
                "\"exponential\"",
            ),
            ("danube ctl topics unsubscribe /shop/orders -s billing", ""),
        ],
    );
    shell.page(
        "schema registry",
        &[
            (
                "echo '{\"type\": \"object\", \"properties\": {\"id\": {\"type\": \"integer\"}}}' \
                 > order.json",
                "",
            ),
            (
                "danube ctl schemas register orders --file order.json --schema-type json_schema \
                 --description 'What was bought' --tags shop --tags money --output json",
                "\"version\": 1",
            ),
            ("danube ctl schemas register names --schema-type string", "Version: 1"),
            (
                "danube ctl schemas register points --schema-type avro --schema '\"long\"'",
                "Version: 1",
            ),
            ("danube ctl schemas get --subject orders", "What was bought"),
            ("danube ctl schemas get --id 1 --version 1 --output json", "\"definition\""),
            ("danube ctl schemas versions orders --output json", "\"fingerprint\""),
            (
                "danube ctl schemas check orders --file order.json --schema-type json_schema \
                 --mode backward",
                "compatible",
            ),
            ("danube ctl schemas set-compatibility orders --mode full", "full"),
            ("danube ctl schemas get-compatibility orders", "full"),
            (
                "danube ctl topics configure-schema /shop/orders --subject orders \
                 --validation-policy warn --enable-payload-validation",
                "",
            ),
            (
                "danube ctl topics set-validation-policy /shop/orders --policy enforce \
                 --enable-payload-validation",
                "",
            ),
            ("danube ctl topics get-schema-config /shop/orders --output json", "\"enforce\""),
            ("danube ctl topics create /shop/paid --schema-subject orders", "/shop/paid"),
            ("danube ctl schemas delete names --version 1 --confirm", "names"),
        ],
    );
}

#[test]
fn messages() {
    let node = Node::start();
    let shell = Shell::new(&node);
    danube_ok(&[
        "ctl",
        "--endpoint",
        &node.addresses().admin,
        "topics",
        "create",
        "/default/jobs",
        "--intent",
        "task_queue",
    ]);
    for (name, kind) in [
        ("one", "shared"),
        ("two", "exclusive"),
        ("three", "failover"),
        ("four", "key_shared"),
        ("danube_sub", "shared"),
    ] {
        let create = ["topics", "create-subscription", "/default/jobs", "-s", name, "--type", kind];
        danube_ok(&[&["ctl", "--endpoint", &node.addresses().admin], &create[..]].concat());
    }
    shell.page(
        "produce",
        &[
            (
                "danube ctl produce -s $DANUBE_SERVICE_ADDR -n maker -t /default/jobs -m first",
                "offset=0",
            ),
            (
                "danube ctl produce --service-addr $DANUBE_SERVICE_ADDR --producer-name maker \
                 --topic /default/jobs --message again --count 2 --interval 10 --attributes \
                 'source=app-1,kind=test' --key k1",
                "offset=2",
            ),
            (
                "printf body > file && danube ctl produce -t /default/jobs -f file -c 1 -i 10 -a \
                 a:1 -k k2",
                "offset=3",
            ),
            ("danube ctl produce -t /default/jobs --file file", "offset=4"),
            ("danube ctl produce -t /default/wide -p 2 -r -m x", "/default/wide-part-0"),
            ("danube ctl produce -t /default/reliable --reliable -m x", "offset=0"),
            ("danube ctl topics describe /default/reliable", "Delivery: Reliable"),
            ("danube ctl schemas register ids --schema-type avro --schema '\"long\"'", ""),
            ("danube ctl produce -t /default/ids --schema-subject ids -m 7", "sent"),
            (
                "danube ctl produce -t /default/ids --schema-subject ids --schema-version 1 -m 7",
                "sent",
            ),
            (
                "danube ctl produce -t /default/ids --schema-subject ids --schema-min-version 1 -m \
                 7",
                "sent",
            ),
            ("echo '\"string\"' > text.avsc", ""),
            (
                "danube ctl produce -t /default/texts --schema-file text.avsc --schema-type avro \
                 -m '\"a\"'",
                "sent",
            ),
            ("danube ctl schemas versions default-texts", "1"),
        ],
    );
    shell.page(
        "consume",
        &[
            (
                "danube ctl consume -s $DANUBE_SERVICE_ADDR -t /default/jobs -n c --subscription \
                 one -l 1",
                "payload=first",
            ),
            (
                "danube ctl consume --topic /default/jobs --consumer-name c --subscription one \
                 --limit 2 --output jsonl",
                "\"payload\":\"again\"",
            ),
            (
                "danube ctl consume -t /default/jobs -m two --subscription-type exclusive -l 1 -o \
                 text",
                "payload=first",
            ),
            (
                "danube ctl consume -t /default/jobs --subscription three --subscription-type \
                 fail-over -l 1",
                "payload=first",
            ),
            (
                "danube ctl consume -t /default/jobs --subscription four --subscription-type \
                 key-shared --key-filter 'k*' -l 1 -o jsonl",
                "\"routing_key\":\"k1\"",
            ),
            ("danube ctl consume -t /default/jobs -l 1", "payload=first"),
        ],
    );
    shell.page(
        "peek, seek and nack",
        &[
            ("danube ctl topics peek /default/jobs --start-offset 3 --count 1", "body"),
            ("danube ctl topics seek /default/jobs --subscription one --to-offset 4", "4"),
            (
                "danube ctl topics seek /default/jobs -s one --to-timestamp-ns 1700000000000000000",
                "0",
            ),
            ("danube ctl consume -t /default/jobs --subscription one -l 1", "payload=first"),
            (
                "danube ctl topics set-failure-policy /default/jobs -s two --max-redelivery-count \
                 0 && danube consume -t /default/jobs -m two --nack 'no paper' --count 2",
                "payload=again",
            ),
        ],
    );
    // Wait until both dead letters have been written.
    while !shell
        .run("danube ctl topics peek /default/jobs-dlq -o jsonl")
        .stdout
        .contains("\"offset\":1")
    {}
    shell.page(
        "dead letters",
        &[
            ("danube ctl topics peek /default/jobs-dlq", "no paper"),
            (
                "danube ctl topics replay-dlq /default/jobs --subscription two --dlq-topic \
                 /default/jobs-dlq --max-messages 1 --start-offset 1",
                "replayed 1 dead letters",
            ),
            (
                "danube ctl topics replay-dlq /default/jobs --subscription two",
                "replayed 1 dead letters",
            ),
            ("danube ctl topics replay-dlq /default/jobs-dlq", "replayed 0 dead letters"),
        ],
    );
}

/// Follows the upstream quick start: one process consumes while another produces.
#[test]
fn a_waiting_consumer_receives_from_a_separate_producer() {
    let node = Node::start();
    let shell = Shell::new(&node);
    shell.page("topics", &[("danube ctl topics create /default/demo", "/default/demo")]);
    let mut consumer = shell
        .command("danube ctl consume -t /default/demo -m my_sub --limit 3")
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("sh is installed");
    let mut stderr = BufReader::new(consumer.stderr.take().expect("piped"));
    let mut line = String::new();
    stderr.read_line(&mut line).expect("a pipe can be read");
    assert!(line.starts_with("subscribed to /default/demo"), "{line}");
    shell.page(
        "produce",
        &[("danube ctl produce -t /default/demo -c 3 -i 10 -m 'Hello, Danube!'", "request=3")],
    );
    let received: Run =
        consumer.wait_with_output().expect("the child process can be reaped").into();
    assert_eq!((received.code, received.stdout.matches("Hello, Danube!").count()), (0, 3));
}

/// Checks that each invalid command fails with a helpful error and leaves the broker unchanged.
#[test]
fn invalid_commands_fail_and_change_nothing() {
    let node = Node::start();
    let shell = Shell::new(&node);
    shell.page(
        "before",
        &[
            ("danube ctl topics create /default/jobs --intent task_queue", ""),
            ("danube ctl topics create-subscription /default/jobs -s workers", ""),
            ("danube ctl produce -t /default/jobs -m x -c 3 -i 10", "offset=2"),
        ],
    );
    let state = || {
        let dump = shell.run(
            "danube ctl export; danube ctl metadata list /; danube ctl topics describe \
             /default/jobs -o json",
        );
        assert_eq!(dump.code, 0, "{}", dump.stderr);
        dump.stdout
    };
    let before = state();
    for (line, code, expected) in [
        ("danube ctl produce -t /default/new -m x --tls", 3, "does not speak TLS"),
        ("DANUBE_TLS=true danube ctl produce -t /default/new -m x", 3, "does not speak TLS"),
        ("DANUBE_ADMIN_TLS=true danube ctl topics delete /default/jobs", 3, "does not speak TLS"),
        ("danube ctl produce -t /default/new -m x --ca ca.pem", 2, "`ca.pem`"),
        ("danube ctl produce -t /default/new -m x --cert cert.pem", 2, "--tls-key"),
        ("danube ctl produce -t /default/new -m x --tls-key key.pem", 2, "--cert"),
        ("danube ctl produce -t /default/new -m x --token-file none", 2, "`none`"),
        ("DANUBE_TOKEN=abc danube produce -m x -s http://broker.example:1", 2, "in the clear"),
        (
            "DANUBE_ADMIN_TOKEN=abc danube ctl topics delete jobs --endpoint \
             http://broker.example:1",
            2,
            "in the clear",
        ),
        ("danube ctl topics branch /default/jobs /default/new --at-offset 999", 1, "offset 999"),
        ("danube ctl produce -t /default/new -m x -a novalue", 2, "key=value"),
        ("danube ctl produce -t /default/new -m x -i soon", 2, "--interval"),
        ("danube ctl produce -t /default/new -m x -c 0", 2, "--count"),
        ("danube ctl produce -t /default/new", 2, "standard input has no line"),
        ("printf '\\n\\n' | danube produce -t /default/new", 2, "standard input has no line"),
        ("echo x | danube produce -t /default/new --count 2", 2, "--message"),
        ("danube ctl produce -t /default/new -f nowhere", 2, "nowhere"),
        ("danube ctl produce -t /default/new -m x --schema-file s", 2, "--schema-type"),
        ("danube ctl produce -t /default/new -m x --schema-subject none", 1, "`none`"),
        ("danube ctl consume -t /default/jobs --subscription a/b", 2, "a/b"),
        ("danube ctl consume -t /default/jobs --subscription-type both", 2, "key-shared"),
        ("danube ctl consume -t /default/jobs -o xml", 2, "jsonl"),
        ("danube ctl consume -t /default/jobs -l few", 2, "--count"),
        ("danube ctl consume -t /default/jobs --key-filter a", 2, "--subscription-type key-shared"),
        ("danube ctl consume -t /default/jobs --from 3", 2, "earliest, latest, offset:N"),
        (
            "danube consume -t /default/jobs --from earliest --nack",
            2,
            "--nack needs --subscription",
        ),
        ("danube consume -t /default/jobs -m workers --nack --no-ack", 2, "cannot be used with"),
        (
            "danube consume -t '/default/*' --from earliest",
            2,
            "a topic pattern needs --subscription",
        ),
        ("danube consume -t /default/missing --from earliest", 1, "`/default/missing`"),
        ("danube ctl topics peek /default/jobs --start-offset x", 2, "--start-offset"),
        (
            "danube ctl topics peek /default/jobs --start-offset 1 --from latest",
            2,
            "cannot be used with",
        ),
        ("danube ctl topics peek /default/jobs --count 0", 2, "1..=1000"),
        ("danube ctl topics seek /default/jobs -s workers", 2, "--to-offset"),
        (
            "danube ctl topics seek /default/jobs -s workers --to latest --to-offset 1",
            2,
            "cannot be used with",
        ),
        ("danube ctl topics seek /default/jobs -s workers --to-offset 9", 1, "does not exist yet"),
        (
            "danube ctl topics seek /default/jobs -s workers --to-timestamp-ns yesterday",
            2,
            "--to-timestamp-ns",
        ),
        (
            "danube ctl topics replay-dlq /default/jobs --dlq-topic /default/none",
            1,
            "`/default/none`",
        ),
        ("danube ctl topics replay-dlq /default/jobs --max-messages 0", 2, "--limit"),
        ("danube ctl topics replay-dlq /default/jobs --start-offset x", 2, "--start-offset"),
        ("danube ctl topics list --broker 7", 1, "`7`"),
        ("danube ctl topics list --broker one", 2, "--broker"),
        ("danube ctl topics lst", 2, "list"),
        ("danube ctl topics list --output jsn", 2, "json"),
        ("danube ctl comsume -t /default/jobs", 2, "consume"),
    ] {
        let run = shell.run(line);
        assert_eq!((run.code, run.stdout.as_str()), (code, ""), "{line}\n{}", run.stderr);
        assert!(run.stderr.contains(expected), "{line}\n{expected:?} is not in {}", run.stderr);
    }
    assert_eq!(state(), before);
}
