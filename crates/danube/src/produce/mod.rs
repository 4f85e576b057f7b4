//! `danube produce`, which `danube ctl produce` is too: publishes a text or a file to a topic, once or many
//! times, or each line of standard input.
//!
//! Each acknowledged message is a line on stdout; the summary goes to stderr. Flags are those that
//! people know from the product's documentation and from its earlier client tool.

mod documents;
mod input;
mod publisher;

use crate::channel::Broker;
use crate::compat::{self, SchemaTag};
use crate::failure::{Exit, Failure};
use crate::output::{self, Format};
use crate::schema::SchemaArguments;
use crate::wire::Wire;
use danube_core::TopicName;
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use input::{Content, Input};
use publisher::{Publisher, Sent};
use std::collections::BTreeMap;
use std::io::IsTerminal;
use std::time::{Duration, Instant};

/// Pause between two messages of a text or a file when nobody says.
const INTERVAL_DEFAULT: Duration = Duration::from_millis(500);
/// Messages under way that have no line yet, where there is no pause between them.
const UNDER_WAY_MAX: usize = 10_000;

/// From this many messages on, a bar shows how far it is.
const PROGRESS_COUNT_MIN: u64 = 100;

/// Publish messages to a topic
#[derive(Debug, clap::Args)]
pub struct Arguments {
    #[command(flatten)]
    pub broker: Broker,
    /// The producer's name; the same name again is the same producer
    #[arg(short = 'n', long, value_name = "NAME", default_value = "danube_producer")]
    producer_name: String,
    /// The topic, made if it does not exist
    #[arg(short, long, value_name = "TOPIC", default_value = "/default/test_topic")]
    topic: String,
    #[command(flatten)]
    content: Content,
    #[command(flatten)]
    schema: SchemaArguments,
    /// Attributes, such as `source=app-1,priority=high`
    #[arg(short, long, value_name = "KEY=VALUE,…", value_parser = parse_attributes)]
    attributes: Option<BTreeMap<String, String>>,
    /// The routing key: messages of one key stay together and in order
    #[arg(short, long, value_name = "KEY")]
    key: Option<String>,
    /// How many partitions to publish to [default: those of the topic]
    #[arg(short, long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=10_000))]
    partitions: Option<u32>,
    /// How often to publish the text or file [default: once]
    #[arg(short, long, value_name = "N", requires = "content", value_parser = clap::value_parser!(u64).range(1..))]
    count: Option<u64>,
    /// Pause between two messages, in milliseconds [default: 500; none for standard input]
    #[arg(short, long, value_name = "MS")]
    interval: Option<u64>,
    /// Make the topic a reliable one if it does not exist: messages survive a crash
    #[arg(short, long)]
    reliable: bool,
    /// How to print what became of each message
    #[arg(short, long, value_enum, value_name = "FORMAT", default_value = "text")]
    output: Format,
    /// The protocol to speak
    #[arg(long, value_name = "WIRE", value_enum, default_value = "native")]
    wire: Wire,
}

/// `k=v,k=v` or `k:v,k:v`: a key ends at the first of either, and a value may contain both.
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

/// Publishes, until all messages are acknowledged or one is refused.
///
/// # Errors
/// Why a message was refused; [`Exit::Partial`] when others were acknowledged before.
pub async fn run(arguments: Arguments) -> Result<(), Failure> {
    let broker = arguments.broker.target()?;
    let topic = TopicName::parse(&arguments.topic)?;
    let input = Input::open(&arguments.content, arguments.count.unwrap_or(1)).await?;
    let codec = arguments.schema.resolve(&broker, &topic).await?;
    let mut input = match codec.as_ref().filter(|codec| codec.reads_payloads()) {
        Some(codec) => input.encoded(codec)?,
        None => input,
    };
    let schema = codec.map(|codec| SchemaTag {
        subject: codec.schema().subject().to_owned(),
        schema_id: codec.schema().id(),
        version: codec.schema().version(),
    });
    let mut publisher = Publisher::open(&arguments, &broker, &topic, schema).await?;

    let started = Instant::now();
    let mut sent = Total::default();
    let published = publish(&arguments, &mut input, &mut publisher, &mut sent).await;
    published.map_err(|failure| after(sent.count, input.total(), failure))?;
    let partitions = match publisher.partition_count() {
        1 => String::new(),
        count => format!(" ({count} partitions)"),
    };
    tell!(
        "sent {} of {} each{} to {topic}{partitions} in {:.1?}",
        plural(sent.count, "message"),
        plural(sent.bytes / sent.count.max(1), "byte"),
        if sent.bytes % sent.count.max(1) == 0 { "" } else { " on average" },
        started.elapsed()
    );
    publisher.close().await
}

/// What was published.
#[derive(Debug, Default)]
struct Total {
    /// Messages that are acknowledged.
    count: u64,
    /// Bytes of all payloads that were taken.
    bytes: u64,
}

/// Publishes all of the input. With a pause between messages each is answered before the next one goes.
async fn publish(
    arguments: &Arguments,
    input: &mut Input,
    publisher: &mut Publisher,
    sent: &mut Total,
) -> Result<(), Failure> {
    let pause = match (arguments.interval, input.total()) {
        (Some(ms), _) => Duration::from_millis(ms),
        (None, Some(_)) => INTERVAL_DEFAULT,
        (None, None) => Duration::ZERO,
    };
    let under_way_max = if pause.is_zero() { UNDER_WAY_MAX } else { 1 };
    let attributes = arguments.attributes.clone().unwrap_or_default();
    let bar = progress_bar(input.total());
    let (mut due, mut is_over, mut ended) = (tokio::time::Instant::now(), false, Ok(()));
    loop {
        let next = async {
            let payload = input.next().await;
            // The payload is safe meanwhile: with a pause there is no answer to wait for beside it. And no
            // time at all would still be a millisecond.
            if !pause.is_zero() && matches!(payload, Ok(Some(_))) {
                tokio::time::sleep_until(due).await;
            }
            payload
        };
        tokio::select! {
            biased;
            answered = publisher.answered(), if publisher.under_way() > 0 => {
                let told = answered?;
                bar.inc(told.len() as u64);
                let text = || told.iter().map(Sent::to_string).collect::<Vec<_>>().join("\n");
                bar.suspend(|| output::print_more(arguments.output, &told, text))?;
                sent.count += told.len() as u64;
                due = tokio::time::Instant::now() + pause;
            }
            payload = next, if !is_over && publisher.under_way() < under_way_max => match payload {
                Ok(None) => is_over = true,
                // What was sent before it is answered first.
                Err(failure) => (is_over, ended) = (true, Err(failure)),
                Ok(Some(payload)) => {
                    sent.bytes += payload.len() as u64;
                    let (attributes, key) = (attributes.clone(), arguments.key.clone());
                    publisher.send(compat::Message { payload, attributes, key }).await?;
                }
            },
            else => break,
        }
    }
    bar.finish_and_clear();
    ended
}

/// Some were sent before this one failed, and a script wants to know.
fn after(sent: u64, total: Option<u64>, failure: Failure) -> Failure {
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

/// `1 message`, `2 messages`.
pub fn plural(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

/// A bar on stderr; hidden for a few messages and where nobody watches.
fn progress_bar(total: Option<u64>) -> ProgressBar {
    let is_long = total.is_some_and(|total| total > PROGRESS_COUNT_MIN);
    let target = match is_long && std::io::stderr().is_terminal() {
        true => ProgressDrawTarget::stderr(),
        false => ProgressDrawTarget::hidden(),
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
