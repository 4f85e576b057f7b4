//! `danube produce` and `danube ctl produce`: publish a text, a file or the lines of stdin.
//!
//! Each acknowledged message prints a line on stdout, and the summary goes to stderr. The flags
//! follow the upstream Danube project's CLI.

mod documents;
mod input;
mod publisher;

use crate::message::{Message, SchemaTag};
use crate::schema::{Codec, SchemaArguments};
use danube_commands::channel::{Broker, unique_client_name};
use danube_commands::eprint_line;
use danube_commands::failure::{Exit, Failure};
use danube_commands::output::{self, Format};
use danube_commands::wire::Wire;
use danube_ops::args::topic_name;
use danube_ops::attributes;
use danube_ops::flags::{self, Unit};
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use input::{Content, Input};
use publisher::{Publisher, Sent};
use std::collections::BTreeMap;
use std::io::IsTerminal;
use std::time::{Duration, Instant};

/// Default `--interval` between messages from `--message` or `--file`.
const INTERVAL_DEFAULT: Duration = Duration::from_millis(500);
/// Maximum number of unacknowledged messages when there is no interval between them.
const PENDING_MAX: usize = 10_000;

/// A progress bar is shown for more messages than this.
const PROGRESS_COUNT_MIN: u64 = 100;

/// Publish messages to a topic
#[derive(Debug, clap::Args)]
pub struct Arguments {
    #[command(flatten)]
    pub broker: Broker,
    /// The producer's name; reusing a name resumes that producer [default: danube_producer, with a
    /// unique suffix]
    #[arg(
        short = 'n',
        long,
        value_name = "NAME",
        default_value_t = unique_client_name("danube_producer"),
        hide_default_value = true
    )]
    producer_name: String,
    /// The topic, created if it does not exist
    #[arg(short, long, value_name = "TOPIC", default_value = "/default/test_topic")]
    topic: String,
    #[command(flatten)]
    content: Content,
    #[command(flatten)]
    schema: SchemaArguments,
    /// Attribute, such as `source=app-1`; repeatable. A comma starts another
    #[arg(
        short,
        long,
        alias = "attribute",
        value_name = "KEY=VALUE,…",
        value_parser = parse_attributes
    )]
    attributes: Vec<BTreeMap<String, String>>,
    /// The routing key: messages with the same key go to one partition, in order
    #[arg(short, long, value_name = "KEY")]
    key: Option<String>,
    /// Number of partitions to publish to [default: all of the topic's]
    #[arg(short, long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=10_000))]
    partitions: Option<u32>,
    /// How many times to publish the text or file [default: once]
    #[arg(
        short,
        long,
        value_name = "N",
        requires = "content",
        value_parser = clap::value_parser!(u64).range(1..)
    )]
    count: Option<u64>,
    /// Pause between two messages, in milliseconds [default: 500; none for standard input]
    #[arg(
        short,
        long,
        value_name = "MS",
        value_parser = flags::quantity(Unit::Milliseconds, clap::value_parser!(u64))
    )]
    interval: Option<u64>,
    /// Ask for reliable delivery: create a missing topic as reliable, and fail if the topic stores
    /// nothing and has no intent
    #[arg(short, long)]
    reliable: bool,
    /// How to print the acknowledgement of each message
    #[arg(
        short,
        long,
        value_parser = flags::variant::<Format>(),
        value_name = "FORMAT",
        default_value = "text"
    )]
    output: Format,
    /// Client protocol: streamed batches, or one RPC per message as the upstream clients use
    #[arg(
        long,
        value_name = "WIRE",
        value_parser = flags::variant::<Wire>(),
        default_value = "native"
    )]
    wire: Wire,
}

/// Parses `k=v,k=v` or `k:v,k:v`. A key ends at the first `=` or `:`; a value may contain both.
fn parse_attributes(text: &str) -> Result<BTreeMap<String, String>, String> {
    let pairs = text.split(',').filter(|pair| !pair.trim().is_empty());
    pairs
        .map(|pair| match pair.split_once(['=', ':']) {
            Some((key, value)) if !key.trim().is_empty() => {
                Ok((key.trim().to_owned(), value.trim().to_owned()))
            }
            _ => Err(format!("`{pair}` is not of the form `key=value`")),
        })
        .collect()
}

/// Merges the `-a` flags, and warns about those that may not do what the user meant.
fn merge_attributes(
    given: &[BTreeMap<String, String>],
) -> Result<BTreeMap<String, String>, Failure> {
    for count in given.iter().map(BTreeMap::len).filter(|count| *count > 1) {
        eprint_line!(
            "warning: one -a was split at its commas into {count} attributes, which `ctl topics \
             publish` does not do; to set several attributes, repeat -a"
        );
    }
    let attributes = attributes::converted(given.iter().flat_map(BTreeMap::clone))?;
    for warning in attributes::warnings(&attributes) {
        eprint_line!("warning: {warning}");
    }
    Ok(attributes)
}

/// Publishes until all messages are acknowledged or one is rejected. A failure after some were
/// acknowledged exits with [`Exit::Partial`].
pub async fn run(arguments: Arguments) -> Result<(), Failure> {
    let format = arguments.output;
    produce_all(arguments).await.map_err(|failure| format.apply_to(failure))
}

async fn produce_all(arguments: Arguments) -> Result<(), Failure> {
    let broker = arguments.broker.target()?;
    let topic = topic_name(&arguments.topic)?;
    let attributes = merge_attributes(&arguments.attributes)?;
    let input = Input::open(&arguments.content, arguments.count.unwrap_or(1)).await?;
    let codec = arguments.schema.resolve(&broker, &topic).await?;
    let mut input = match codec.as_ref().filter(|codec| codec.reads_payloads()) {
        Some(codec) => match input.encoded(codec) {
            Ok(input) => input,
            Err(error) => return Err(error.explain(Some(codec)).await),
        },
        None => input,
    };
    let codec = codec.as_ref();
    let schema = codec.map(|codec| SchemaTag {
        subject: codec.schema().subject().to_owned(),
        schema_id: codec.schema().id(),
        version: codec.schema().version(),
    });
    let mut publisher = Publisher::open(&arguments, &broker, &topic, schema).await?;

    let started = Instant::now();
    let mut sent = Total::default();
    let published =
        publish(&arguments, &attributes, &mut input, codec, &mut publisher, &mut sent).await;
    published.map_err(|failure| partial_failure(sent.count, input.total(), failure))?;
    let partitions = match publisher.partition_count() {
        1 => String::new(),
        count => format!(" ({count} partitions)"),
    };
    eprint_line!(
        "sent {} of {} each{} to {topic}{partitions} in {:.1?}",
        plural(sent.count, "message"),
        plural(sent.bytes / sent.count.max(1), "byte"),
        if sent.bytes % sent.count.max(1) == 0 { "" } else { " on average" },
        started.elapsed()
    );
    publisher.close().await
}

/// Running totals for the summary line.
#[derive(Debug, Default)]
struct Total {
    /// Number of acknowledged messages.
    count: u64,
    /// Payload bytes sent, acknowledged or not.
    bytes: u64,
}

/// Publishes the whole input. With an interval, each message is acknowledged before the next is
/// sent.
async fn publish(
    arguments: &Arguments,
    attributes: &BTreeMap<String, String>,
    input: &mut Input,
    codec: Option<&Codec>,
    publisher: &mut Publisher,
    sent: &mut Total,
) -> Result<(), Failure> {
    let pause = match (arguments.interval, input.total()) {
        (Some(ms), _) => Duration::from_millis(ms),
        (None, Some(_)) => INTERVAL_DEFAULT,
        (None, None) => Duration::ZERO,
    };
    let pending_max = if pause.is_zero() { PENDING_MAX } else { 1 };
    let bar = progress_bar(input.total());
    let mut due = tokio::time::Instant::now();
    let mut is_over = false;
    let mut input_error = None;
    loop {
        let next = async {
            let payload = input.next().await;
            // Sleeping cannot lose the payload: with an interval, no ack is pending to cancel this
            // branch. A zero sleep is skipped because it would still take a millisecond.
            if !pause.is_zero() && matches!(payload, Ok(Some(_))) {
                tokio::time::sleep_until(due).await;
            }
            payload
        };
        tokio::select! {
            biased;
            acked = publisher.next_acks(), if publisher.pending() > 0 => {
                let receipts = acked?;
                bar.inc(receipts.len() as u64);
                let text = || receipts.iter().map(Sent::to_string).collect::<Vec<_>>().join("\n");
                bar.suspend(|| output::print_more(arguments.output, &receipts, text))?;
                sent.count += receipts.len() as u64;
                due = tokio::time::Instant::now() + pause;
            }
            payload = next, if !is_over && publisher.pending() < pending_max => match payload {
                Ok(None) => is_over = true,
                // Wait for the acks of earlier messages before reporting the error.
                Err(error) => (is_over, input_error) = (true, Some(error)),
                Ok(Some(payload)) => {
                    sent.bytes += payload.len() as u64;
                    let attributes = attributes.clone();
                    let key = arguments.key.clone();
                    publisher.send(Message { payload, attributes, key }).await?;
                }
            },
            else => break,
        }
    }
    bar.finish_and_clear();
    match input_error {
        Some(error) => Err(error.explain(codec).await),
        None => Ok(()),
    }
}

/// Turns `failure` into a partial failure if some messages were already published.
fn partial_failure(sent: u64, total: Option<u64>, failure: Failure) -> Failure {
    if sent == 0 || failure.exit == Exit::PipeClosed {
        return failure;
    }
    let sent = match total {
        Some(total) => format!("{sent} of {}", plural(total, "message")),
        None => plural(sent, "message"),
    };
    let message = format!("sent {sent}, then: {}", failure.message);
    Failure { exit: Exit::Partial, message, ..failure }
}

/// Formats a count with its noun: `1 message`, `2 messages`.
pub fn plural(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

/// Creates a progress bar, hidden for short runs and when stderr is not a terminal.
fn progress_bar(total: Option<u64>) -> ProgressBar {
    let is_long = total.is_some_and(|total| total > PROGRESS_COUNT_MIN);
    let target = if is_long && std::io::stderr().is_terminal() {
        ProgressDrawTarget::stderr()
    } else {
        ProgressDrawTarget::hidden()
    };
    let style = ProgressStyle::with_template("{wide_bar} {pos}/{len}  {per_sec}  {eta} left");
    ProgressBar::with_draw_target(total, target).with_style(style.expect("a constant template"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn attributes_are_pairs() {
        let parsed = parse_attributes("a:1, b=x:y,url:http://h:1/?q=1 ,").expect("well formed");
        let pairs: Vec<(&str, &str)> = parsed.iter().map(|(k, v)| (&**k, &**v)).collect();
        assert_eq!(pairs, [("a", "1"), ("b", "x:y"), ("url", "http://h:1/?q=1")]);
        for text in ["a", "a:1,b", ":1", "=1"] {
            assert!(parse_attributes(text).is_err(), "{text}");
        }
    }
}
