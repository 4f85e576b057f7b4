//! Random numbers for the ids of producer epochs, and for jitter.

/// Returns a random number straight from the kernel. A generator in this process would give two
/// clones of a running virtual machine the same numbers.
pub(crate) fn random() -> u64 {
    getrandom::u64().expect("the operating system provides random numbers")
}
