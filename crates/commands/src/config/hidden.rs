//! A secret in the configuration or on the command line.

pub use danube_core::Secret as Hidden;
