//! A deterministic simulation of the store on a disk that fails and loses power.
//!
//! A [`history`] starts with an empty disk and runs several processes that open the store, append
//! messages, record progress and crash. It is derived entirely from one seed.
//!
//! | module | responsibility |
//! |---|---|
//! | `inode` | what survives of a file after a power loss |
//! | `faults`, `disk` | which operations fail, and when |
//! | `history`, `requests` | the workload of each process |
//! | `oracle` | the invariants |
//! | `planted_bugs` | bugs that show that the checks detect failures |

pub mod disk;
pub mod faults;
pub mod history;
mod inode;
mod oracle;
pub mod planted_bugs;
pub mod random;
pub mod requests;
