//! `danube consume`, which `danube ctl consume` is too: receives the messages of a topic, prints and
//! acknowledges them; or reads them where they lie, for nobody.
//!
//! Law: a message is printed and flushed before it is acknowledged, so one that a reader never
//! saw comes again.

mod print;
mod reader;
mod source;

use crate::channel::Broker;
use crate::compat::SubscriptionType;
use crate::failure::Failure;
use crate::output::{self, Format};
use crate::produce::plural;
use crate::schema::{AvroArguments, Decoder};
use crate::signals::Signals;
use crate::wire::Wire;
use danube_core::{Position, SubscriptionName, TopicName, TopicPattern};
use source::{Received, Source};
use std::time::Duration;

/// The subscription when nobody says.
const SUBSCRIPTION_DEFAULT: &str = "danube_sub";
/// Why messages failed when nobody says.
const REASON_DEFAULT: &str = "danube consume --nack";

/// Receive messages of a topic and print them
#[derive(Debug, clap::Args)]
pub struct Arguments {
    #[command(flatten)]
    pub broker: Broker,
    /// The topic with all its partitions, or all topics that a pattern such as '/tenants/*/jobs' or
    /// '/agents/**' names, now and later
    #[arg(short, long, value_name = "TOPIC", default_value = "/default/test_topic")]
    topic: String,
    /// The consumer's name; the same name again takes over
    #[arg(
        short = 'n',
        long,
        visible_alias = "consumer-name",
        value_name = "NAME",
        default_value = "danube_consumer"
    )]
    consumer: String,
    /// The subscription, made if it does not exist; -s is the address here [default: danube_sub, or none
    /// with --from]
    #[arg(short = 'm', long, value_name = "NAME")]
    subscription: Option<String>,
    /// Where to begin: earliest, latest, offset:N or time:RFC3339. Without --subscription, messages are read
    /// from there on and nothing is left behind; with it, a subscription that is made begins there
    #[arg(long, value_name = "POSITION")]
    from: Option<Position>,
    /// Who of the subscription's consumers receives a message
    #[arg(
        long,
        visible_alias = "sub-type",
        value_name = "TYPE",
        value_enum,
        default_value = "shared"
    )]
    subscription_type: SubscriptionType,
    /// key-shared: receive only keys that match; may be given several times
    #[arg(long, value_name = "PATTERN")]
    key_filter: Vec<String>,
    /// Have at most this many messages of each topic out at a time, over all consumers of the subscription
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    in_flight_max: Option<u32>,
    /// Stop after this many messages; 0: go on
    #[arg(short = 'l', long, visible_alias = "limit", value_name = "N", default_value_t = 0)]
    count: u64,
    /// Stop when no message came for this long
    #[arg(long, value_name = "SECONDS", value_parser = clap::value_parser!(u64).range(1..))]
    timeout: Option<u64>,
    /// How to print messages
    #[arg(short, long, value_enum, value_name = "FORMAT", default_value = "text")]
    output: Format,
    /// Do not acknowledge: all messages stay with the subscription
    #[arg(long)]
    no_ack: bool,
    /// Give each message back as failed, for this reason: it comes again as the subscription's failure
    /// policy says
    #[arg(long, value_name = "REASON", num_args = 0..=1, default_missing_value = REASON_DEFAULT, conflicts_with = "no_ack")]
    nack: Option<String>,
    /// Print payloads as they are, also those that an Avro or Protobuf schema decodes
    #[arg(long)]
    no_decode: bool,
    #[command(flatten)]
    avro: AvroArguments,
    /// The protocol to speak
    #[arg(long, value_name = "WIRE", value_enum, default_value = "native")]
    wire: Wire,
}

impl Arguments {
    /// How many messages are still wanted after so many.
    fn wanted(&self, received: u64) -> u64 {
        if self.count == 0 { u64::MAX } else { self.count.saturating_sub(received) }
    }
}

/// Receives until told to stop.
///
/// # Errors
/// Why nothing can be received, or [`Exit::Partial`](crate::failure::Exit::Partial) and
/// [`Exit::Refused`](crate::failure::Exit::Refused) when fewer than `--count` came in time.
pub async fn run(arguments: Arguments) -> Result<(), Failure> {
    let broker = arguments.broker.target()?;
    let topic = match arguments.topic.contains('*') {
        true => TopicPattern::parse(&arguments.topic)?,
        false => TopicName::parse(&arguments.topic)?.into(),
    };
    let is_key_shared = arguments.subscription_type == SubscriptionType::KeyShared;
    if !arguments.key_filter.is_empty() && !is_key_shared {
        return Err(Failure::usage("--key-filter needs --subscription-type key-shared"));
    }
    let mut source = match (&arguments.subscription, arguments.from) {
        (None, Some(from)) => Source::read(&arguments, &broker, &topic, from).await?,
        (subscription, _) => {
            let subscription = subscription.as_deref().unwrap_or(SUBSCRIPTION_DEFAULT);
            let subscription = SubscriptionName::parse(subscription)?;
            let source = Source::subscribe(&arguments, &broker, &topic, &subscription).await?;
            // From here on nothing is missed; README's tour waits for this line before it produces.
            tell!("subscribed to {topic} as `{subscription}`, waiting for messages");
            source
        }
    };
    let decoder = match arguments.no_decode {
        true => None,
        false => Some(Decoder::new(&broker, &arguments.avro)?),
    };
    let received = receive(&mut source, decoder, &arguments).await;
    // Whatever ended it, what was printed is acknowledged, and the rest goes back.
    source.close().await;
    let received = received?;
    tell!("received {} of {topic}", plural(received, "message"));
    Ok(())
}

/// Why receiving is over.
enum Next {
    Message(Box<Received>),
    Silence,
    Interrupted,
}

async fn receive(
    source: &mut Source,
    mut decoder: Option<Decoder>,
    arguments: &Arguments,
) -> Result<u64, Failure> {
    let mut signals = Signals::listen()?;
    let silence_max = arguments.timeout.map(Duration::from_secs);
    let mut received = 0;
    while arguments.wanted(received) > 0 {
        let message = match next(source, &mut signals, silence_max).await? {
            Next::Message(message) => message,
            Next::Interrupted => break,
            Next::Silence => {
                reached(received, arguments)?;
                break;
            }
        };
        let printed = message.printed();
        let decoded = match &mut decoder {
            Some(decoder) => decoder.decode(printed.schema, &printed.payload).await,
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
    source: &mut Source,
    signals: &mut Signals,
    silence_max: Option<Duration>,
) -> Result<Next, Failure> {
    let silence = async {
        match silence_max {
            Some(duration) => tokio::time::sleep(duration).await,
            None => std::future::pending().await,
        }
    };
    tokio::select! {
        // A message that is there already counts, also when the time is just over.
        biased;
        _ = signals.next() => Ok(Next::Interrupted),
        message = source.next() => message.map(|message| Next::Message(Box::new(message))),
        () = silence => Ok(Next::Silence),
    }
}

fn reached(received: u64, arguments: &Arguments) -> Result<(), Failure> {
    if arguments.count == 0 {
        return Ok(());
    }
    let message = format!(
        "received {received} of {}, then none for {} s",
        plural(arguments.count, "message"),
        arguments.timeout.unwrap_or_default()
    );
    Err(match received {
        0 => Failure::refused(message),
        _ => Failure::partial(message),
    })
}
