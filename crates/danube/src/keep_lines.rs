//! Copies log events that pass the log filter to the broker's in-memory buffer, which
//! administrators can query.

use danube_broker::{LogLine, Logs};
use danube_core::WallMs;
use std::fmt;
use std::time::{SystemTime, UNIX_EPOCH};
use tracing::field::{Field, Visit};
use tracing::{Event, Subscriber};
use tracing_subscriber::Layer;
use tracing_subscriber::layer::Context;

/// Tracing layer that appends each event to the broker's buffer of recent log lines.
#[derive(Debug)]
pub struct KeepLines(pub Logs);

impl<S: Subscriber> Layer<S> for KeepLines {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let mut said = Said::default();
        event.record(&mut said);
        let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        self.0.push(LogLine {
            at: WallMs(u64::try_from(since_epoch.as_millis()).unwrap_or(u64::MAX)),
            level: *event.metadata().level(),
            target: event.metadata().target().to_owned(),
            message: said.message,
            fields: said.fields,
        });
    }
}

/// The message and fields of one log event.
#[derive(Default)]
struct Said {
    message: String,
    fields: Vec<(&'static str, String)>,
}

impl Said {
    fn take(&mut self, field: &Field, value: String) {
        match field.name() {
            "message" => self.message = value,
            name => self.fields.push((name, value)),
        }
    }
}

impl Visit for Said {
    fn record_str(&mut self, field: &Field, value: &str) {
        self.take(field, value.to_owned());
    }

    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.take(field, format!("{value:?}"));
    }
}
