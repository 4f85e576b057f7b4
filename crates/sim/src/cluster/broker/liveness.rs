//! Drives `danube_protocol::detector` and `danube_protocol::evacuation`, and records the log's end.

use super::Broker;
use crate::cluster::Bug;
use danube_catalog::change::{LoseBroker, Outcome, RecordLogEnd};
use danube_core::Fault;
use danube_protocol::admission::{PresumedDead, UploadPhase};
use danube_protocol::detector::{self, Effect, Event, FailureDetector, Liveness};
use danube_protocol::evacuation::{self, Evacuation, Observation};
use danube_protocol::suffix::may_record_confirmed_end;
use std::rc::Rc;

const RECORD_INTERVAL_MS: u64 = 2_000;
/// Maximum interval at which a simulated broker saves the confirmed end of its uploads. A real
/// broker saves it more often, but a power loss can leave that value stale too.
const CONFIRM_INTERVAL_MS: u64 = 1_000;

impl Broker {
    pub(super) async fn detect_failures(self: Rc<Self>) {
        let mut detector = FailureDetector::new(self.node);
        while !self.world.has(Bug::NeverDetects) {
            self.world.sleep(detector::CHECK_INTERVAL.as_millis() as u64).await;
            let _ = self.check_liveness(&mut detector).await;
        }
    }

    async fn check_liveness(self: &Rc<Self>, detector: &mut FailureDetector) -> Result<(), Fault> {
        let must_fail_over = self.is_evacuating.get()
            || self.presumed_dead().is_some_and(PresumedDead::must_fail_over);
        let mut effect = detector.on(Event::Check { must_fail_over }, &self.view());
        loop {
            let members;
            let event = match effect {
                Effect::Wait => return Ok(()),
                Effect::ReadLiveness { confirm } => {
                    if confirm {
                        self.catch_up().await?;
                    }
                    members = self.liveness_if_leader();
                    Event::Liveness(&members)
                }
                Effect::DeclareDead(broker) => match self.commit(LoseBroker { broker }).await? {
                    Outcome::BrokerChanged { moved } => Event::DeclaredDead { moved },
                    _ => Event::DeclaredDead { moved: 0 },
                },
                Effect::MarkAlive => self.register().await.map(|()| Event::MarkedAlive)?,
            };
            effect = detector.on(event, &self.view());
        }
    }

    fn liveness_if_leader(&self) -> Vec<Liveness> {
        let cluster = &self.world.clusters.borrow()[self.cluster];
        let leads = cluster.leader == Some(self.node) && self.has_address();
        if leads { cluster.liveness(self.world.now()) } else { Vec::new() }
    }

    pub(super) async fn evacuate(self: Rc<Self>) {
        let mut evacuation = Evacuation::new(self.node);
        while !self.world.has(Bug::NeverEvacuates) {
            self.world.sleep(evacuation::CHECK_INTERVAL.as_millis() as u64).await;
            let view = self.view();
            let has_uploading_peer = || {
                let mut others = view
                    .brokers()
                    .filter(|(node, broker)| *node != self.node && broker.accepts_topics());
                others.any(|(node, _)| self.peer(node).is_some_and(|peer| !peer.reports_problem()))
            };
            let is_broken = self.phase().is_broken();
            let observation = if is_broken && has_uploading_peer() {
                Observation::FailingAlone
            } else if !is_broken && self.phase().is_healthy() {
                Observation::Working
            } else if self.phase() == (UploadPhase::Beginning { is_failing: false }) {
                Observation::Attempting
            } else {
                Observation::Undecided
            };
            let changes = evacuation.on(observation, &view);
            self.is_evacuating.set(evacuation.must_fail_over());
            for change in changes {
                self.world.note("evacuation step", format_args!("{}", self.name()));
                let _ = self.commit(change).await;
            }
        }
    }

    pub(super) async fn record_log_end(self: Rc<Self>, end_at_open: u64) {
        loop {
            self.world.sleep(RECORD_INTERVAL_MS).await;
            let _ = self.record_end_beyond(end_at_open).await;
        }
    }

    /// Records the log's end before this broker becomes the owner of topics that it has copied.
    pub(super) async fn record_import(self: &Rc<Self>) -> Result<(), Fault> {
        self.record_end_beyond(0).await
    }

    async fn record_end_beyond(self: &Rc<Self>, known_end: u64) -> Result<(), Fault> {
        let end = self.synced_end() as u64;
        let view = self.view();
        let uploaded = Some(self.upload.end.get() as u64)
            .filter(|uploaded| *uploaded > view.uploaded_end_of(self.node));
        if end > view.log_end_of(self.node).max(known_end) || uploaded.is_some() {
            self.commit(RecordLogEnd { incarnation: self.incarnation(), end, uploaded }).await?;
        }
        Ok(())
    }

    pub(super) async fn record_confirmed_end(self: Rc<Self>) {
        loop {
            self.world.sleep(self.world.below(CONFIRM_INTERVAL_MS)).await;
            let end = self.upload.end.get() as u64;
            let may_record = may_record_confirmed_end(&self.view(), self.node)
                || self.world.has(Bug::ConfirmsOwnSuffix);
            if end > 0 && may_record {
                self.machine.disk.borrow_mut().confirmed_end = end;
            }
        }
    }
}
