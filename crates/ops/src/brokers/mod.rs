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
pub use figures::{Figures, History, Point, Series};
pub use leader::Leader;
pub(crate) use list::brokers;
pub use list::{Broker, List};
pub use logs::Logs;
pub use moves::Moves;
pub use rebalance::Rebalance;
pub use unload::Unload;

/// Fails if the user asked for a specific broker ID and a different broker responded.
fn check(wanted: Option<u64>, answered: u64) -> Result<(), OpError> {
    match wanted {
        Some(wanted) if wanted != answered => {
            Err(OpError::refused(format!("connected to broker {answered}, not to broker {wanted}"))
                .help("`danube ctl brokers list` shows the address of each broker"))
        }
        _ => Ok(()),
    }
}
