//! Moves that are held at a fault point, that take a whole queue along, or that adopt segments.

mod adoption;
mod groups;

use super::Cluster;
use crate::harness::{Run, danube};
use std::cell::RefCell;
use std::thread::JoinHandle;

/// A move that waits at a fault point.
pub(super) struct HeldMove {
    /// The broker that has reached the point.
    pub at: usize,
    command: JoinHandle<Run>,
}

impl HeldMove {
    /// Clears all fault points, and waits for the command. The move may outlast it.
    pub(super) fn release(self, cluster: &Cluster) {
        cluster.set_fault_points(&[]);
        self.command.join().expect("it does not panic");
    }
}

impl Cluster {
    /// Starts a `ctl` command without waiting for it.
    pub(super) fn begin_ctl(&self, line: &str) -> JoinHandle<Run> {
        let endpoint = &self.nodes[self.ctl_target].addresses().admin;
        let line = format!("ctl {line} --endpoint {endpoint}");
        std::thread::spawn(move || danube(&Vec::from_iter(line.split_whitespace())))
    }

    /// Moves `topic` until a broker waits at `point`, which replaces all other fault points.
    pub(super) fn hold_move(&self, topic: &str, point: &str) -> HeldMove {
        let before: Vec<_> = self.nodes.iter().map(|node| node.times_reached(point)).collect();
        let find_waiting = || (0..3).find(|at| self.nodes[*at].times_reached(point) > before[*at]);
        self.set_fault_points(&[&format!("{point}=pause")]);
        let unload = format!("topics unload {topic}");
        let command = RefCell::new(self.begin_ctl(&unload));
        self.until(&format!("a move reaches {point}"), |_| {
            // A move is refused or cancelled if a slow broker is declared dead.
            if command.borrow().is_finished() && find_waiting().is_none() {
                command.replace(self.begin_ctl(&unload));
            }
            find_waiting().is_some()
        });
        HeldMove { at: find_waiting().expect("it was found"), command: command.into_inner() }
    }
}
