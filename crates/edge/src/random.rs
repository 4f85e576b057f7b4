//! Random numbers for run ids and jitter.

/// Asks the kernel each time, so that two clones of a running virtual machine differ.
pub(crate) fn random() -> u64 {
    getrandom::u64().expect("the operating system provides random numbers")
}
