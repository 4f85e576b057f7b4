//! `danube consume` and `danube ctl consume`: print a topic's messages, with or without a
//! subscription.
//!
//! Invariant: a message is printed and flushed before it is acknowledged, so an unprinted message
//! is redelivered.

mod decoder;
mod print;
mod reader;
mod source;

use crate::produce::plural;
use crate::schema::AvroArguments;
use danube_commands::channel::{Broker, unique_client_name};
use danube_commands::eprint_line;
use danube_commands::failure::Failure;
use danube_commands::output::{self, Format};
use danube_commands::signals::Signals;
use danube_commands::wire::Wire;
use danube_core::{Position, SubscriptionName};
use danube_ops::args::{topic_name, topic_pattern};
use danube_ops::flags;
use danube_sdk::ReaderVersion;
use decoder::{Decoder, parse_reader_version};
use source::{MessageSource, Received};
use std::time::Duration;

/// Subscription name used without `--subscription`.
const SUBSCRIPTION_DEFAULT: &str = "danube_sub";
/// Failure reason used when `--nack` has no value.
const REASON_DEFAULT: &str = "danube consume --nack";

/// The values of `--subscription-type`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum TypeChoice {
    Exclusive,
    Shared,
    #[value(name = "fail-over", alias = "failover")]
    Failover,
    KeyShared,
    Keep,
}

/// Receive messages of a topic and print them
#[derive(Debug, clap::Args)]
pub struct Arguments {
    #[command(flatten)]
    pub broker: Broker,
    /// The topic, or a pattern such as '/tenants/*/jobs' or '/agents/**' that also matches topics
    /// created later
    #[arg(short, long, value_name = "TOPIC", default_value = "/default/test_topic")]
    topic: String,
    /// The consumer's name; replaces a connected consumer of the same name [default:
    /// danube_consumer, with a unique suffix]
    #[arg(
        short = 'n',
        long,
        visible_alias = "consumer-name",
        value_name = "NAME",
        default_value_t = unique_client_name("danube_consumer"),
        hide_default_value = true
    )]
    consumer: String,
    /// The subscription, created if missing (-s is the broker address) [default: danube_sub, or
    /// none with --from]
    #[arg(short = 'm', long, value_name = "NAME")]
    subscription: Option<String>,
    /// Start position: earliest, latest, offset:N or a time such as -1h. Without --subscription,
    /// reads from there without creating one; with it, sets where a new subscription starts
    #[arg(
        long,
        value_name = "POSITION",
        value_parser = flags::position,
        allow_hyphen_values = true
    )]
    from: Option<Position>,
    /// Who receives a message: the only consumer (exclusive), each in turn (shared), the oldest
    /// (fail-over), or the one that owns its key (key-shared). A subscription of another type
    /// refuses the consumer; keep accepts any, and creates a shared one
    #[arg(
        long,
        visible_aliases = ["type", "sub-type"],
        value_name = "TYPE",
        value_parser = flags::variant::<TypeChoice>(),
        default_value = "keep"
    )]
    subscription_type: TypeChoice,
    /// key-shared: receive only keys that match; may be given several times
    #[arg(long, value_name = "PATTERN")]
    key_filter: Vec<String>,
    /// Maximum unacknowledged messages per topic, over all consumers of the subscription
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    in_flight_max: Option<u32>,
    /// Stop after this many messages; 0 is unlimited
    #[arg(short = 'l', long, visible_alias = "limit", value_name = "N", default_value_t = 0)]
    count: u64,
    /// Stop after this long without a message, such as 500ms or 2m; a bare number is seconds
    #[arg(long, value_name = "DURATION", value_parser = flags::Timeout)]
    timeout: Option<Duration>,
    /// How to print messages
    #[arg(
        short,
        long,
        value_parser = flags::variant::<Format>(),
        value_name = "FORMAT",
        default_value = "text"
    )]
    output: Format,
    /// Do not acknowledge: all messages stay with the subscription
    #[arg(long)]
    no_ack: bool,
    /// Nack each message with this reason; it is redelivered according to the subscription's
    /// failure policy
    #[arg(
        long,
        value_name = "REASON",
        num_args = 0..=1,
        default_missing_value = REASON_DEFAULT,
        conflicts_with = "no_ack"
    )]
    nack: Option<String>,
    /// Print raw payloads instead of decoding Avro and Protobuf
    #[arg(long)]
    no_decode: bool,
    /// Read messages as this version of their schema, or as `latest` [default: the version that
    /// wrote each]
    #[arg(
        long,
        value_name = "VERSION",
        value_parser = parse_reader_version,
        conflicts_with = "no_decode"
    )]
    reader_version: Option<ReaderVersion>,
    #[command(flatten)]
    avro: AvroArguments,
    /// Client protocol: streamed batches, or one RPC per message as the upstream clients use
    #[arg(
        long,
        value_name = "WIRE",
        value_parser = flags::variant::<Wire>(),
        default_value = "native"
    )]
    wire: Wire,
}

impl Arguments {
    /// Returns how many more messages `--count` allows after `received`.
    fn remaining(&self, received: u64) -> u64 {
        if self.count == 0 { u64::MAX } else { self.count.saturating_sub(received) }
    }
}

/// Receives until `--count`, `--timeout` or a signal ends the run. Fails if the timeout expires
/// before `--count` messages arrive.
pub async fn run(arguments: Arguments) -> Result<(), Failure> {
    let format = arguments.output;
    consume_all(arguments).await.map_err(|failure| format.apply_to(failure))
}

async fn consume_all(arguments: Arguments) -> Result<(), Failure> {
    let broker = arguments.broker.target()?;
    let topic = if arguments.topic.contains('*') {
        topic_pattern(&arguments.topic)?
    } else {
        topic_name(&arguments.topic)?.into()
    };
    let is_key_shared = arguments.subscription_type == TypeChoice::KeyShared;
    if !arguments.key_filter.is_empty() && !is_key_shared {
        return Err(Failure::usage("--key-filter needs --subscription-type key-shared"));
    }
    let mut source = match (&arguments.subscription, arguments.from) {
        (None, Some(from)) => MessageSource::read(&arguments, &broker, &topic, from).await?,
        (subscription, _) => {
            let subscription = subscription.as_deref().unwrap_or(SUBSCRIPTION_DEFAULT);
            let subscription = SubscriptionName::parse(subscription)?;
            let source =
                MessageSource::subscribe(&arguments, &broker, &topic, &subscription).await?;
            // From here on no published message is missed. The README's tour waits for this line
            // before it produces.
            eprint_line!("subscribed to {topic} as `{subscription}`, waiting for messages");
            source
        }
    };
    let new_decoder = || Decoder::new(&broker, arguments.avro.avro_json, arguments.reader_version);
    let decoder = if arguments.no_decode { None } else { Some(new_decoder()?) };
    let received = receive(&mut source, decoder, &arguments).await;
    // Also after an error: wait for pending acks and release the unprinted messages.
    source.close().await;
    let received = received?;
    eprint_line!("received {} of {topic}", plural(received, "message"));
    Ok(())
}

/// Outcome of waiting for the next message.
enum ReceiveOutcome {
    Message(Box<Received>),
    TimedOut,
    Interrupted,
}

async fn receive(
    source: &mut MessageSource,
    mut decoder: Option<Decoder>,
    arguments: &Arguments,
) -> Result<u64, Failure> {
    let mut signals = Signals::listen()?;
    let idle_timeout = arguments.timeout;
    let mut received = 0;
    while arguments.remaining(received) > 0 {
        let message = match next(source, &mut signals, idle_timeout).await? {
            ReceiveOutcome::Message(message) => message,
            ReceiveOutcome::Interrupted => break,
            ReceiveOutcome::TimedOut => {
                check_count_reached(received, arguments)?;
                break;
            }
        };
        let printed = message.printed();
        let decoded = match &mut decoder {
            Some(decoder) => decoder.decode(&printed).await?,
            None => None,
        };
        let document = print::json(&printed, decoded.as_ref());
        let text = || print::text(&printed, decoded.as_ref());
        output::print_more(arguments.output, &[document], text)?;
        received += 1;
        match &arguments.nack {
            _ if arguments.no_ack => {}
            None => source.ack(&message).await,
            Some(reason) => source.nack(&message, reason).await,
        }
    }
    Ok(received)
}

async fn next(
    source: &mut MessageSource,
    signals: &mut Signals,
    idle_timeout: Option<Duration>,
) -> Result<ReceiveOutcome, Failure> {
    let silence = async {
        match idle_timeout {
            Some(duration) => tokio::time::sleep(duration).await,
            None => std::future::pending().await,
        }
    };
    tokio::select! {
        // Prefer an available message over a timeout that has just expired.
        biased;
        _ = signals.next() => Ok(ReceiveOutcome::Interrupted),
        message = source.next() => message.map(
            |message| ReceiveOutcome::Message(Box::new(message))
        ),
        () = silence => Ok(ReceiveOutcome::TimedOut),
    }
}

fn check_count_reached(received: u64, arguments: &Arguments) -> Result<(), Failure> {
    if arguments.count == 0 {
        return Ok(());
    }
    let message = format!(
        "received {received} of {}, then none for {} s",
        plural(arguments.count, "message"),
        arguments.timeout.unwrap_or_default().as_secs_f64()
    );
    Err(match received {
        0 => Failure::refused(message),
        _ => Failure::partial(message),
    })
}
