//! Untrusted text and secrets, through every operation and every interface.
//!
//! Each broker here runs with an empty environment, and every store, write buffer, collector and
//! peer that it is given is a loopback server or a temporary directory of the test.

mod hostile;
mod interfaces;
mod message_fields;
mod secrets;
