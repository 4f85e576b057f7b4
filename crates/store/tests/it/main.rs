//! Integration tests of the store's durability guarantees on a simulated failing disk.

mod corpus;
mod draining;
mod failed_sync;
mod full_disk;
mod migration;
mod modules;
mod overlap;
mod power_loss;
mod settings;
mod sim;
mod stores;

use test_limit as _;
