//! Operations on brokers: one file per verb.

mod activate;
mod balance;
mod connections;
mod figures;
mod leader;
mod list;
mod logs;
mod moves;
mod rebalance;
mod unload;

use crate::error::OpError;

pub use activate::Activate;
pub use balance::Balance;
pub use connections::Connections;
pub use figures::{Figures, MetricHistory, Point, Series};
pub use leader::Leader;
pub(crate) use list::brokers;
pub use list::{Broker, List};
pub use logs::Logs;
pub use moves::Moves;
pub use rebalance::Rebalance;
pub use unload::Unload;

/// Fails if the user asked for a specific broker ID and a different broker responded.
fn check_broker_id(expected: Option<u64>, actual: u64) -> Result<(), OpError> {
    match expected {
        Some(expected) if expected != actual => {
            Err(OpError::refused(format!("connected to broker {actual}, not to broker {expected}"))
                .help("`danube ctl brokers list` shows the address of each broker"))
        }
        _ => Ok(()),
    }
}
