//! The request header in which a client library identifies its process, for the list of workers.
//!
//! Its value is `key=value` pairs separated by semicolons. Nothing in it is verified, and no value
//! makes a call fail.

use std::fmt;

/// Name of the header.
pub const HEADER: &str = "x-danube-process";
/// Maximum length of each value, in bytes. Longer ones are truncated.
const VALUE_LEN_MAX: usize = 120;

/// What a process says about itself. A value that it leaves out is empty or 0.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Process {
    pub host: String,
    pub pid: u32,
    /// A random value, which tells apart processes with the same host and process id.
    pub instance: String,
    pub library: String,
    pub version: String,
}

impl Process {
    /// Parses a header's value. Returns `None` if it has no `instance`.
    pub fn parse(header: &str) -> Option<Process> {
        let mut process = Process::default();
        for (key, value) in header.split(';').filter_map(|pair| pair.split_once('=')) {
            match key.trim() {
                "host" => process.host = clean(value),
                "pid" => process.pid = value.trim().parse().unwrap_or(0),
                "instance" => process.instance = clean(value),
                "library" => process.library = clean(value),
                "version" => process.version = clean(value),
                _ => {}
            }
        }
        (!process.instance.is_empty()).then_some(process)
    }
}

/// Formats the header's value.
impl fmt::Display for Process {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "host={}; pid={}; instance={}; library={}; version={}",
            clean(&self.host),
            self.pid,
            clean(&self.instance),
            clean(&self.library),
            clean(&self.version)
        )
    }
}

/// Removes the characters that are not allowed in a value of the header.
fn clean(value: &str) -> String {
    value.chars().filter(|c| c.is_ascii_graphic() && *c != ';').take(VALUE_LEN_MAX).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unusable_parts_are_left_out() {
        let process = Process { host: "w\u{e9}b;1\n".into(), pid: 7, ..Process::default() };
        assert_eq!(Process::parse(&process.to_string()), None);
        let header = format!("{process}; instance={}; pid=-1; new=1; ;=", "a".repeat(500));
        let parsed = Process::parse(&header).expect("it has an instance");
        assert_eq!((parsed.host.as_str(), parsed.pid), ("wb1", 0));
        assert_eq!(parsed.instance.len(), VALUE_LEN_MAX);
    }
}
