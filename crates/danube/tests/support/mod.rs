//! The helpers that the targets `it` and `system` share. This module contains no tests.

// Each target uses only part of it.
#![allow(dead_code)]

pub mod cluster;
pub mod harness;
pub mod load;
pub mod observe;
pub mod puller;
pub mod queues;
pub mod random;
pub mod results;
pub mod wire;
pub mod workers;
