//! An empty library. The tests in `tests/it` drive a broker with the published upstream client.
//!
//! Set `DANUBE_BIN` to the broker binary. Run the tests from this directory, so that cargo reads
//! `.cargo/config.toml`, which supplies `protoc`.

/// Compiles the example program in the client guide as a doctest.
#[cfg(doctest)]
#[doc = include_str!("../../../docs/clients/rust-official.md")]
struct Guide;
