//! Runs the two connectors against the broker in `DANUBE_BIN`, with three partitions and a schema.

mod pipeline;

use pipeline::{Pipeline, SINK, SOURCE, guide_block, pause_ms, wait_until};
use test_limit as _;

#[test]
fn the_guide_copies_a_file() {
    let output = Pipeline::new().run(guide_block("main.rs"));
    assert!(output.starts_with("one\ntwo\nthree\n") && output.contains("Schema: line"), "{output}");
}

#[test]
fn ctl_the_console_and_the_metrics_show_both_connectors() {
    let pipeline = Pipeline::new();
    pipeline.append_lines(6);
    let connectors = [SOURCE, SINK].map(|name| pipeline.start(name));
    pipeline.assert_copied();
    assert_eq!(pipeline.figures("partitions", "next_offset"), [2, 2, 2]);
    assert!(pipeline.ctl("topics describe /default/lines").to_string().contains("copy-sink"));
    let messages = pipeline.ctl("topics peek /default/lines-part-0 --from earliest").to_string();
    assert!(messages.contains("copy--default-lines"), "{messages}");
    wait_until(|| pipeline.ctl("overview").to_string().contains(r#""producers":3"#));
    for (path, text) in [
        ("/topics/default/lines", "<dt>Producers</dt><dd>1</dd>"),
        ("/topics/default/lines/subscriptions/copy", "copy-sink"),
        ("/metrics", r#"danube_topic_active_producers{topic="/default/lines-part-0"} 1"#),
        ("/metrics", r#"active_consumers{topic="/default/lines-part-0",subscription="copy"} 1"#),
    ] {
        wait_until(|| pipeline.page(path).contains(text));
    }
    for connector in connectors {
        #[cfg(target_os = "linux")]
        {
            assert_ne!(pipeline.broker.as_ref().expect("it runs").listeners(), 0);
            assert_eq!(connector.listeners(), 0);
        }
        connector.signal("INT");
        assert_eq!(connector.exit_code(), Some(0));
    }
}

#[test]
fn the_source_creates_a_missing_topic_with_its_partitions_and_schema() {
    let pipeline = Pipeline::new();
    pipeline.run("sed 's,default/lines,default/new,' copy.toml > new; mv new copy.toml");
    pipeline.append("a\n");
    let _source = pipeline.start(SOURCE);
    wait_until(|| pipeline.read("checkpoint") == "2");
    let topic = pipeline.ctl("topics describe /default/new");
    assert_eq!(topic["schema_subject"], "line");
    assert_eq!(topic["delivery"], "Reliable");
    assert_eq!(topic["partitions"].as_array().map(Vec::len), Some(3));
}

#[test]
fn a_line_that_the_schema_refuses_is_not_skipped() {
    let pipeline = Pipeline::new();
    let schema = r#"{"type": "object", "properties": {"text": {"maxLength": 3}}}"#;
    pipeline.ctl(&format!("schemas register line --schema-type json_schema --schema '{schema}'"));
    let configure = "topics configure-schema /default/lines --subject line --validation-policy";
    pipeline.ctl(&format!("{configure} enforce --enable-payload-validation"));
    pipeline.append("one\nthree\ntwo\n");
    assert_eq!(pipeline.start(SOURCE).exit_code(), Some(1));
    pipeline.wait_for_log(SOURCE, "maxLength");
    pipeline.ctl(&format!("{configure} none"));
    let _connectors = [SOURCE, SINK].map(|name| pipeline.start(name));
    pipeline.assert_copied();
}

#[test]
fn running_connectors_continue_after_a_short_broker_restart() {
    let mut pipeline = Pipeline::new();
    pipeline.append_lines(3);
    let connectors = [SOURCE, SINK].map(|name| pipeline.start(name));
    pipeline.assert_copied();
    for signal in ["TERM", "KILL"] {
        // While they are paused, a slow restart does not use up their retries.
        connectors.iter().for_each(|connector| connector.signal("STOP"));
        let broker = pipeline.broker.take().expect("it runs");
        broker.signal(signal);
        broker.exit_code();
        pipeline.start_broker();
        connectors.iter().for_each(|connector| connector.signal("CONT"));
        wait_until(|| pipeline.ctl("overview").to_string().contains(r#""consumers":3"#));
        pipeline.append_lines(3);
        pipeline.assert_copied();
    }
}

#[test]
fn the_sink_exits_during_a_long_outage_and_resumes_when_restarted() {
    let mut pipeline = Pipeline::new();
    pipeline.append_lines(3);
    let [_source, sink] = [SOURCE, SINK].map(|name| pipeline.start(name));
    pipeline.assert_copied();
    pipeline.broker = None;
    assert_eq!(sink.exit_code(), Some(1));
    pipeline.append_lines(3);
    pipeline.wait_for_log(SOURCE, "Failed to publish batch");
    pipeline.start_broker();
    let _sink = pipeline.start(SINK);
    pipeline.assert_copied();
}

#[test]
fn a_lost_checkpoint_repeats_messages_in_the_topic_but_not_in_the_output() {
    let pipeline = Pipeline::new();
    pipeline.append("same\nsame\n\n");
    let _sink = pipeline.start(SINK);
    for _ in 0..2 {
        pipeline.run("rm -f checkpoint");
        let _source = pipeline.start(SOURCE);
        pipeline.assert_copied();
    }
    assert_eq!(pipeline.figures("partitions", "next_offset"), [2, 2, 2]);
    assert_eq!(pipeline.read("file-sink.log").matches("duplicate").count(), 3);
}

#[test]
fn each_line_is_stored_once_although_all_three_processes_are_killed() {
    let number = |name, default: u64| {
        std::env::var(name).map_or(default, |value| value.parse().expect("a number"))
    };
    let mut random = number("DANUBE_TEST_SEED", 1);
    let mut pipeline = Pipeline::new();
    let mut connectors = [SOURCE, SINK].map(|name| (name, pipeline.start(name)));
    for round in 0..number("DANUBE_TEST_ROUNDS", 3) {
        let polls = || pipeline.read("file-source.log").matches("Polled").count();
        let before = polls();
        pipeline.append_lines(20);
        wait_until(|| polls() > before);
        random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        // The source needs milliseconds for its lines, and the sink two seconds.
        let pause = |limit: u64| pause_ms((random >> 33) % limit);
        match round % 3 {
            0 => connectors[0].1.signal("KILL"),
            1 => {
                pause(1500);
                connectors[1].1.signal("KILL");
            }
            _ => {
                pause(200);
                pipeline.broker = None;
                pipeline.start_broker();
            }
        }
        wait_until(|| {
            for (name, process) in &mut connectors {
                if !process.is_running() {
                    *process = pipeline.start(name);
                }
            }
            pipeline.is_drained()
        });
        pipeline.assert_copied();
    }
}

#[test]
fn the_source_keeps_bytes_and_waits_at_an_unfinished_or_bad_line() {
    for (rest, error) in [(&b"\xff\n"[..], "invalid utf-8"), (&[b'x'; 65_536], "over 65536 bytes")]
    {
        let pipeline = Pipeline::new();
        let lines = "\u{feff}größe\r\n\0\"\\\n";
        pipeline.append(format!("{lines}unfinished"));
        let _connectors = [SOURCE, SINK].map(|name| pipeline.start(name));
        wait_until(|| pipeline.output() == lines);
        pipeline.append(rest);
        pipeline.wait_for_log(SOURCE, &format!("the line at byte {}: {error}", lines.len()));
    }
}

#[test]
fn a_replaced_input_a_damaged_checkpoint_and_a_missing_directory_change_nothing() {
    let pipeline = Pipeline::new();
    pipeline.append("first\n");
    let [source, sink] = [SOURCE, SINK].map(|name| pipeline.start(name));
    pipeline.assert_copied();
    pipeline.run("echo new > input.txt; echo damaged > checkpoint");
    pipeline.wait_for_log(SOURCE, "shorter than the checkpoint");
    drop(source);
    assert_eq!(pipeline.start(SOURCE).exit_code(), Some(1));
    pipeline.run("rm checkpoint");
    let _source = pipeline.start(SOURCE);
    assert_eq!(sink.exit_code(), Some(1));
    pipeline.wait_for_log(SINK, "another line has this position");
    assert_eq!(pipeline.output(), "first\n");
    pipeline.run("mv output elsewhere");
    assert_eq!(pipeline.start(SINK).exit_code(), Some(1));
    assert!(!pipeline.path("output").exists());
}
