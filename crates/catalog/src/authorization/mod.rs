//! Authorization checks that need more than roles and bindings: they also read topics, templates
//! and limits, or inspect the requested change. Brokers run them before proposing a change or
//! serving a read.

mod ceilings;
mod changes;
mod schedules;
mod visibility;
