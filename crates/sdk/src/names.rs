//! Generates names for producers, consumers, correlation ids and the process, and completes topic
//! names.

use danube_core::input::qualified_topic;
use danube_wire::process::Process;
use std::borrow::Cow;
use std::hash::{BuildHasher, Hasher, RandomState};
use std::sync::LazyLock;

/// Returns a random name that is unique with high probability.
pub(crate) fn unique_name() -> String {
    // `RandomState` is seeded by the operating system and differs for each instance.
    format!("sdk-{:016x}", RandomState::new().build_hasher().finish())
}

/// Describes this process for the broker's list of workers.
pub(crate) fn this_process() -> &'static Process {
    static PROCESS: LazyLock<Process> = LazyLock::new(|| Process {
        host: host_name().unwrap_or_default(),
        pid: std::process::id(),
        instance: unique_name(),
        library: "danube-sdk".to_owned(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
    });
    &PROCESS
}

/// Returns the host's name on Linux and Windows, and elsewhere if the environment has it.
fn host_name() -> Option<String> {
    let from_kernel = std::fs::read_to_string("/proc/sys/kernel/hostname").ok();
    from_kernel
        .or_else(|| ["HOSTNAME", "COMPUTERNAME"].iter().find_map(|key| std::env::var(key).ok()))
}

/// Completes a short topic name, pattern or task id, such as `jobs` or `shop/jobs@17`.
pub(crate) fn qualified(name: &str) -> Cow<'_, str> {
    if name.is_empty() || name.starts_with('/') {
        name.into()
    } else if let Some((topic, task)) = name.split_once('@') {
        // Qualify only the topic, because a slash in the task's name would be mistaken for a
        // namespace separator.
        format!("{}@{task}", qualified_topic(topic, "default")).into()
    } else {
        qualified_topic(name, "default").into()
    }
}
