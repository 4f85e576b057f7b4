//! Benchmark reports, latency histograms and the progress display.

use super::process::Usage;
use danube_commands::failure::Failure;
use danube_commands::output::{self, Format};
use hdrhistogram::Histogram;
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use serde_json::{Value, json};
use std::io::IsTerminal;
use std::time::Duration;

/// Largest latency that the histogram can record, in microseconds.
const LATENCY_MAX_US: u64 = 60_000_000;
/// The latency percentiles that a report shows.
const PERCENTILES: [(&str, f64); 4] =
    [("p50", 50.0), ("p90", 90.0), ("p99", 99.0), ("p99.9", 99.9)];

/// Histogram of latencies in microseconds, with three significant digits.
#[derive(Debug)]
pub struct Latencies(Histogram<u64>);

impl Latencies {
    pub fn new() -> Latencies {
        Latencies(Histogram::new_with_bounds(1, LATENCY_MAX_US, 3).expect("constant bounds"))
    }

    /// Records one latency, clamped to the histogram's range.
    pub fn record(&mut self, time: Duration) {
        self.0.saturating_record(u64::try_from(time.as_micros()).unwrap_or(u64::MAX));
    }

    /// Records the same latency for `count` messages.
    pub fn record_many(&mut self, time: Duration, count: u64) {
        let us = u64::try_from(time.as_micros()).unwrap_or(u64::MAX).clamp(1, LATENCY_MAX_US);
        self.0.record_n(us, count).expect("within the bounds");
    }

    /// Merges the samples of `other` into this histogram.
    pub fn add(&mut self, other: &Latencies) {
        self.0.add(&other.0).expect("the same bounds");
    }

    /// Returns the number of recorded samples.
    pub fn count(&self) -> u64 {
        self.0.len()
    }
}

/// The result of one run.
#[derive(Debug)]
pub struct Report {
    /// Workload name, such as `publish`.
    pub name: &'static str,
    /// How many messages were measured.
    pub messages: u64,
    /// Number of messages never delivered, if the workload tracks that.
    pub lost: Option<u64>,
    /// Number of duplicate deliveries, if the workload tracks that.
    pub duplicates: Option<u64>,
    /// Untimed setup duration, if the workload reports it.
    pub setup: Option<Duration>,
    /// Description of the run's topic, connections and in-flight limit.
    pub setting: String,
    /// Size of a payload, in bytes.
    pub size: u64,
    pub latencies: Latencies,
    /// Description of the interval that the latencies measure, such as
    /// `publish to acknowledgement`.
    pub latency_of: &'static str,
    /// Duration of the measured part of the run.
    pub elapsed: Duration,
    /// The server's CPU and memory use, if its process id is known.
    pub usage: Option<Usage>,
}

impl Report {
    /// Creates an empty report for the workload `name`.
    pub fn new(name: &'static str) -> Report {
        Report {
            name,
            messages: 0,
            lost: None,
            duplicates: None,
            setup: None,
            setting: String::new(),
            size: 0,
            latencies: Latencies::new(),
            latency_of: "",
            elapsed: Duration::ZERO,
            usage: None,
        }
    }

    /// Returns the throughput in messages per second.
    pub fn rate(&self) -> f64 {
        self.messages as f64 / self.elapsed.as_secs_f64()
    }

    /// Returns the server's CPU time per message, in microseconds.
    pub fn cpu_us_per_message(&self) -> Option<f64> {
        let usage = self.usage.as_ref()?;
        Some(usage.cpu_ms as f64 * 1e3 / self.messages as f64)
    }

    /// Returns a latency percentile in milliseconds.
    pub fn percentile_ms(&self, percentile: f64) -> f64 {
        self.latencies.0.value_at_percentile(percentile) as f64 / 1e3
    }

    /// Returns the payload throughput in MB/s.
    pub fn megabytes_per_second(&self) -> f64 {
        self.rate() * self.size as f64 / 1e6
    }

    /// Renders the report as text.
    pub fn text(&self) -> String {
        let histogram = &self.latencies.0;
        let mut text = format!(
            "{}: {} messages of {} bytes in {:.2} s, {}\n  throughput  {:.0} msg/s  {:.1} MB/s\n  \
             latency     ",
            self.name,
            self.messages,
            self.size,
            self.elapsed.as_secs_f64(),
            self.setting,
            self.rate(),
            self.megabytes_per_second(),
        );
        for (name, percentile) in PERCENTILES {
            text += &format!("{name} {}  ", time(histogram.value_at_percentile(percentile)));
        }
        text += &format!("max {}  ({})", time(histogram.max()), self.latency_of);
        if let (Some(usage), Some(us)) = (&self.usage, self.cpu_us_per_message()) {
            text += &format!("\n  server      {}  {us:.2} µs CPU/msg", usage.text());
        }
        if let Some(setup) = self.setup {
            text += &format!("\n  prepared    in {:.2} s", setup.as_secs_f64());
        }
        if let Some(lost) = self.lost {
            let duplicates = self.duplicates.unwrap_or_default();
            text += &format!("\n  delivered   {lost} lost  {duplicates} duplicates");
        }
        text
    }

    /// Renders the report as JSON, with latencies in microseconds.
    pub fn document(&self) -> Value {
        let histogram = &self.latencies.0;
        let mut latencies = json!({ "max": histogram.max() });
        for (name, percentile) in PERCENTILES {
            latencies[name] = histogram.value_at_percentile(percentile).into();
        }
        json!({
            "name": self.name,
            "setting": self.setting,
            "messages": self.messages,
            "lost": self.lost,
            "duplicates": self.duplicates,
            "setup_seconds": self.setup.map(|setup| setup.as_secs_f64()),
            "server_cpu_us_per_message": self.cpu_us_per_message(),
            "size_bytes": self.size,
            "seconds": self.elapsed.as_secs_f64(),
            "messages_per_second": self.rate(),
            "megabytes_per_second": self.megabytes_per_second(),
            "latency_of": self.latency_of,
            "latency_us": latencies,
            "server": self.usage.as_ref().map(Usage::document),
        })
    }

    pub fn print(&self, format: Format) -> Result<(), Failure> {
        output::print(format, &self.document(), &self.text())
    }
}

/// Formats microseconds as µs, ms or s, depending on magnitude.
fn time(us: u64) -> String {
    match us {
        0..=999 => format!("{us} µs"),
        1_000..=999_999 => format!("{:.2} ms", us as f64 / 1e3),
        _ => format!("{:.2} s", us as f64 / 1e6),
    }
}

/// A live message counter on stderr, shown only on a terminal.
#[derive(Debug, Clone)]
pub struct Progress(Option<ProgressBar>);

impl Progress {
    /// Creates a counter with a `label`, such as `publishing`.
    pub fn new(label: &'static str) -> Progress {
        if !std::io::stderr().is_terminal() {
            return Progress(None);
        }
        let style = ProgressStyle::with_template("{msg}  {pos} messages  {per_sec}  {elapsed}");
        let bar = ProgressBar::with_draw_target(None, ProgressDrawTarget::stderr())
            .with_style(style.expect("a constant template"))
            .with_message(label);
        Progress(Some(bar))
    }

    /// Creates a counter that displays nothing.
    pub fn none() -> Progress {
        Progress(None)
    }

    pub fn increment(&self) {
        self.add(1);
    }

    pub fn add(&self, count: u64) {
        if let Some(bar) = &self.0 {
            bar.inc(count);
        }
    }

    /// Removes the counter from the terminal.
    pub fn finish(&self) {
        if let Some(bar) = &self.0 {
            bar.finish_and_clear();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use expect_test::expect;

    #[test]
    fn a_report_has_rates_and_percentiles() {
        let mut latencies = Latencies::new();
        for us in 1..=1_000 {
            latencies.record(Duration::from_micros(us));
        }
        latencies.record(Duration::from_secs(3600));
        let report = Report {
            messages: 1_001,
            lost: Some(2),
            setup: Some(Duration::from_millis(1_500)),
            setting: "128 in flight on 1 connection".into(),
            size: 1_000,
            latencies,
            latency_of: "request to response",
            elapsed: Duration::from_secs(2),
            usage: Some(Usage { cpu_ms: 1_230, resident_kib: 20_480, peak_kib: 40_960 }),
            ..Report::new("publish")
        };
        expect![[r#"
            publish: 1001 messages of 1000 bytes in 2.00 s, 128 in flight on 1 connection
              throughput  500 msg/s  0.5 MB/s
              latency     p50 501 µs  p90 901 µs  p99 991 µs  p99.9 1.00 ms  max 60.03 s  (request to response)
              server      1.23 s CPU  20.0 MiB resident  40.0 MiB peak  1228.77 µs CPU/msg
              prepared    in 1.50 s
              delivered   2 lost  0 duplicates"#]].assert_eq(&report.text());
        expect![[r#"{"duplicates":null,"latency_of":"request to response","latency_us":{"max":60030975,"p50":501,"p90":901,"p99":991,"p99.9":1000},"lost":2,"megabytes_per_second":0.5005,"messages":1001,"messages_per_second":500.5,"name":"publish","seconds":2.0,"server":{"cpu_seconds":1.23,"peak_resident_kib":40960,"resident_kib":20480},"server_cpu_us_per_message":1228.7712287712288,"setting":"128 in flight on 1 connection","setup_seconds":1.5,"size_bytes":1000}"#]].assert_eq(&report.document().to_string());
    }
}
