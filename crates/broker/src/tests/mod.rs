//! Tests that need the parts of a broker wired together.

mod access;
mod disk_faults;
mod expiry;
mod idle;

mod messages;
mod native_streams;
mod reconcile;
mod reliable;
mod schemas;
mod services;
mod templates;
mod unload_under_load;

use crate::parts::{Opened, Parts};
use crate::{Addresses, BrokerOptions};
use danube_core::Incarnation;
use danube_meta::Meta;
use danube_store::Store;
use std::sync::Arc;

/// Builds a standalone broker without listeners.
fn start_parts(
    options: &BrokerOptions,
    meta: Meta,
    store: Store,
    incarnation: Incarnation,
) -> Arc<Parts> {
    let broker = options.broker_addr;
    let http = options.http_addr;
    let addresses = Addresses { broker, admin: broker, http };
    let broker_url = "http://broker:6650".to_owned();
    Parts::start(
        options,
        Opened {
            meta,
            store,
            disk: None,
            incarnation,
            accepts_loss: false,
            membership: None,
            addresses,
            broker_url,
        },
    )
}
