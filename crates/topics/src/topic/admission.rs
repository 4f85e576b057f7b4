//! Admission control for publishes: checks the producer and enforces the topic's rate limit.
//!
//! Publishes to a reliable topic bypass the topic's actor and go directly to the log, which orders
//! them. That saves a thread wake-up per publish, and is why this state is shared under a lock by
//! the actor and producer calls.
//!
//! Invariant: no publish is admitted after the topic is closed, and nothing blocks while holding
//! the lock.

use super::TopicIdentity;
use super::message::AccessMode;
use super::producers::Producers;
use danube_broker_access::token_ref::{TokenRef, is_revoked};
use danube_catalog::Catalog;
use danube_catalog::settings::Limit;
use danube_core::name::ProducerName;
use danube_core::rate::RateLimit;
use danube_core::{Fault, ProducerId, Reason, Tick};
use parking_lot::Mutex;
use std::sync::Arc;

/// Publish admission control for one topic: its producers and its rate limit.
pub(super) struct PublishAdmission {
    topic: Arc<TopicIdentity>,
    state: Mutex<AdmissionState>,
}

struct AdmissionState {
    producers: Producers,
    rate: RateLimit,
    is_closed: bool,
}

/// Why a publish was not admitted.
pub(super) enum PublishAdmitError {
    /// The topic's actor has stopped; the caller must look the topic up again.
    Closed,
    /// The publish was rejected with this error.
    Rejected(Fault),
}

impl PublishAdmission {
    pub(super) fn new(topic: &Arc<TopicIdentity>) -> PublishAdmission {
        let state = AdmissionState {
            producers: Producers::new(topic.id, topic.limit(Limit::MaxProducersPerTopic)),
            rate: RateLimit::new(topic.limit(Limit::MaxPublishRate)),
            is_closed: false,
        };
        PublishAdmission { topic: Arc::clone(topic), state: Mutex::new(state) }
    }

    /// Applies the topic's current rate and producer limits.
    pub(super) fn settings_changed(&self) {
        let mut state = self.state.lock();
        state.rate.set(self.topic.limit(Limit::MaxPublishRate));
        state.producers.set_limit(self.topic.limit(Limit::MaxProducersPerTopic));
    }

    /// Admits `count` new messages from a producer and charges them to the topic's rate limit.
    ///
    /// # Errors
    /// [`PublishAdmitError`] if the topic is closed, the producer may not publish, or the rate
    /// limit is reached.
    pub(super) fn admit(
        &self,
        now: Tick,
        producer: ProducerId,
        name: &ProducerName,
        count: u64,
    ) -> Result<(), PublishAdmitError> {
        let mut state = self.state.lock();
        if state.is_closed {
            return Err(PublishAdmitError::Closed);
        }
        state.producers.record_publish(now, producer, name).map_err(PublishAdmitError::Rejected)?;
        match state.rate.wait_ms(now) {
            0 => {
                state.rate.take(count);
                Ok(())
            }
            _ if count == 0 => Ok(()),
            ms => Err(PublishAdmitError::Rejected(self.rate_limit_fault(ms))),
        }
    }

    /// Charges one scheduled message to the topic's rate limit, if both the limit and `quota` allow
    /// it. `quota` is called last, under the lock, and must not block.
    pub(super) fn admit_scheduled(&self, now: Tick, quota: impl FnOnce() -> bool) -> bool {
        let mut state = self.state.lock();
        let is_admitted = state.rate.wait_ms(now) == 0 && quota();
        state.rate.take(is_admitted.into());
        is_admitted
    }

    /// Charges one signal to the topic's rate limit.
    pub(super) fn admit_signal(&self, now: Tick) -> Result<(), Fault> {
        let mut state = self.state.lock();
        match state.rate.wait_ms(now) {
            0 => {
                state.rate.take(1);
                Ok(())
            }
            ms => Err(self.rate_limit_fault(ms)),
        }
    }

    fn rate_limit_fault(&self, ms: u64) -> Fault {
        let max = self.topic.limit(Limit::MaxPublishRate);
        Fault::exhausted(format!(
            "topic `{}` is at its max_publish_rate of {max} messages per second; retry after {ms} \
             ms",
            self.topic.name
        ))
        .because(Reason::RateLimited)
    }

    /// Attaches a producer. Returns the result and the number of producers attached afterwards.
    pub(super) fn attach(
        &self,
        now: Tick,
        name: ProducerName,
        mode: AccessMode,
        token: Option<TokenRef>,
    ) -> (Result<ProducerId, Fault>, usize) {
        let mut state = self.state.lock();
        let attached = state.producers.attach(now, name, mode, token);
        (attached, state.producers.len())
    }

    /// See [`Producers::claim`].
    pub(super) fn claim(&self, producer: ProducerId, token: impl FnOnce() -> TokenRef) -> bool {
        self.state.lock().producers.claim(producer, token)
    }

    /// Frees the slots of the producers whose tokens are revoked in the catalog `view`.
    pub(super) fn release_revoked(&self, now: Tick, view: &Catalog) {
        self.state.lock().producers.release(now, |token| is_revoked(view, token));
    }

    /// See [`Producers::forget_released`].
    pub(super) fn forget_released(&self, now: Tick) -> Option<Tick> {
        self.state.lock().producers.forget_released(now)
    }

    /// See [`Producers::set_limited`].
    pub(super) fn set_limited(&self, now: Tick, is_limited: bool) {
        self.state.lock().producers.set_limited(now, is_limited);
    }

    /// See [`Producers::counted_bytes`].
    pub(super) fn counted_bytes(&self) -> u64 {
        self.state.lock().producers.counted_bytes()
    }

    /// Detaches a closed producer. Returns the number of producers that remain.
    pub(super) fn detach(&self, producer: ProducerId) -> usize {
        let mut state = self.state.lock();
        state.producers.detach(producer);
        state.producers.len()
    }

    /// Marks a producer as streaming: its open stream, rather than its recent activity, keeps the
    /// topic loaded.
    pub(super) fn mark_streaming(&self, producer: ProducerId) {
        self.state.lock().producers.mark_streaming(producer);
    }

    /// Returns whether the topic can be unloaded at `now`. All producers must have been inactive
    /// long enough, and the rate limit's bucket must be full, as it is after a load.
    pub(super) fn is_idle(&self, now: Tick) -> bool {
        let state = self.state.lock();
        state.producers.all_inactive(now) && state.rate.is_full(now)
    }

    /// Returns whether the producer has recently published or sent a health check.
    pub(super) fn is_active(&self, now: Tick, producer: ProducerId) -> bool {
        self.state.lock().producers.is_active(now, producer)
    }

    /// Returns the number of producers that have recently published or sent a health check.
    pub(super) fn active_producers(&self, now: Tick) -> usize {
        self.state.lock().producers.active_count(now)
    }

    pub(super) fn producer_count(&self) -> u64 {
        self.state.lock().producers.len() as u64
    }

    /// Records activity by a producer. Returns whether the producer is attached.
    pub(super) fn record_activity(&self, now: Tick, producer: ProducerId) -> bool {
        self.state.lock().producers.record_activity(now, producer)
    }

    /// Returns whether the topic has stopped admitting publishes.
    pub(super) fn is_closed(&self) -> bool {
        self.state.lock().is_closed
    }

    /// Stops admitting publishes. Returns the producers that were attached.
    pub(super) fn close(&self) -> Vec<ProducerId> {
        let mut state = self.state.lock();
        state.is_closed = true;
        state.producers.ids()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use danube_catalog::change::{Change, Command, CreateTopic};
    use danube_catalog::settings::{BrokerDefaults, TopicSettings};
    use danube_core::{Delivery, FaultKind, TopicName, WallMs};

    /// Test fixture: a topic's admission control and the catalog that defines the topic.
    struct Fixture {
        catalog: Catalog,
        name: TopicName,
        admission: PublishAdmission,
    }

    impl Fixture {
        fn new(limits: &[(Limit, u32)]) -> Fixture {
            let name = TopicName::parse("/default/t").expect("well formed");
            let create = CreateTopic {
                name: name.clone(),
                partitions: None,
                intent: None,
                delivery: Delivery::Reliable,
                schema_subject: None,
                dead_letter_topic: None,
                implicit: false,
            };
            let mut catalog = Catalog::default();
            let create = Command::new(Change::CreateTopic(create), WallMs(1));
            catalog.apply(&create).expect("created");
            let topic = catalog.topic(&name).expect("created");
            let settings = resolve(&catalog, &name, limits);
            let admission =
                PublishAdmission::new(&Arc::new(TopicIdentity::new(&name, topic, settings.into())));
            Fixture { catalog, name, admission }
        }

        /// Replaces all of the topic's limits with `limits`.
        fn change(&self, limits: &[(Limit, u32)]) {
            let settings = resolve(&self.catalog, &self.name, limits);
            self.admission.topic.settings.store(Arc::new(settings));
            self.admission.settings_changed();
        }

        fn id(&self, producer: &str) -> ProducerId {
            ProducerId::derive(self.admission.topic.id, producer)
        }

        fn admit(&self, now: u64, producer: &str, count: u64) -> Result<(), PublishAdmitError> {
            self.admission.admit(Tick(now), self.id(producer), &name(producer), count)
        }

        /// Attempts a publish. Returns the rejection, or `None` if the publish was admitted.
        fn rejection(&self, now: u64, producer: &str, count: u64) -> Option<Fault> {
            self.admit(now, producer, count).err().map(expect_rejected)
        }
    }

    fn resolve(catalog: &Catalog, name: &TopicName, limits: &[(Limit, u32)]) -> TopicSettings {
        let defaults = BrokerDefaults {
            limits: limits.iter().copied().collect(),
            max_unacked_messages: 64,
            max_unacked_messages_native: 64,
            message_len_max: 64,
        };
        TopicSettings::resolve(catalog, name, catalog.topic(name).expect("created"), &defaults)
    }

    fn name(text: &str) -> ProducerName {
        ProducerName::parse(text).expect("well formed")
    }

    fn expect_rejected(error: PublishAdmitError) -> Fault {
        match error {
            PublishAdmitError::Rejected(fault) => fault,
            PublishAdmitError::Closed => panic!("expected a rejection, but the topic is closed"),
        }
    }

    #[test]
    fn closed_topic_admits_no_publish() {
        let fixture = Fixture::new(&[(Limit::MaxPublishRate, 1)]);
        let (attached, count) =
            fixture.admission.attach(Tick(0), name("p"), AccessMode::Shared, None);
        assert_eq!((attached, count), (Ok(fixture.id("p")), 1));
        assert_eq!(fixture.rejection(0, "p", 1), None);
        assert_eq!(fixture.admission.close(), [fixture.id("p")]);
        // The closed error takes precedence: over the rate limit, for an unknown producer, and much
        // later.
        for (now, producer) in [(0, "p"), (0, "q"), (60_000, "p")] {
            assert!(
                matches!(fixture.admit(now, producer, 1), Err(PublishAdmitError::Closed)),
                "{producer}"
            );
        }
        assert_eq!(
            fixture.admission.producer_count(),
            1,
            "a closed topic attaches no new producer"
        );
    }

    #[test]
    fn mismatched_producer_id_is_rejected_and_id_from_before_restart_is_accepted() {
        let fixture = Fixture::new(&[(Limit::MaxPublishRate, 1)]);
        let forged = fixture.admission.admit(Tick(0), fixture.id("q"), &name("p"), 1);
        let fault = expect_rejected(forged.expect_err("not the id of `p`"));
        assert_eq!(fault.kind, FaultKind::Invalid);
        assert!(fault.message.contains("`p`"), "{fault}");
        assert_eq!(fixture.admission.producer_count(), 0);
        assert_eq!(
            fixture.rejection(0, "p", 1),
            None,
            "a rejected publish is not charged to the rate limit"
        );
        assert!(fixture.admission.record_activity(Tick(0), fixture.id("p")));
        assert!(!fixture.admission.record_activity(Tick(0), fixture.id("q")));
    }

    #[test]
    fn rate_limit_error_gives_an_accurate_retry_delay() {
        let fixture = Fixture::new(&[(Limit::MaxPublishRate, 10)]);
        assert_eq!(
            fixture.rejection(5, "p", 10),
            None,
            "a burst of one second's quota is admitted"
        );
        assert_eq!(fixture.rejection(6, "p", 1), None);
        let fault = fixture.rejection(6, "p", 1).expect("the rate is reached");
        assert_eq!(fault.kind, FaultKind::Exhausted);
        let expected = "topic `/default/t` is at its max_publish_rate of 10 messages per second; \
            retry after 100 ms";
        assert_eq!(fault.message, expected);
        assert!(
            fixture.rejection(105, "q", 1).is_some(),
            "the limit covers all producers and applies for 1 ms more"
        );
        assert_eq!(fixture.rejection(106, "q", 1), None);
    }

    #[test]
    fn a_topic_is_not_idle_until_its_rate_limit_has_recovered() {
        let fixture = Fixture::new(&[(Limit::MaxPublishRate, 2)]);
        assert!(fixture.admission.is_idle(Tick(0)));
        assert!(fixture.admission.admit_scheduled(Tick(0), || true));
        assert_eq!(fixture.admission.admit_signal(Tick(0)), Ok(()));
        assert!(!fixture.admission.is_idle(Tick(999)));
        assert!(fixture.admission.is_idle(Tick(1_000)));

        assert_eq!(fixture.rejection(1_000, "p", 7_200), None);
        assert!(!fixture.admission.is_idle(Tick(3_600_999)), "the overdraft outlasts its producer");
        assert!(fixture.admission.is_idle(Tick(3_601_000)));
    }

    #[test]
    fn changed_limits_apply_immediately() {
        let fixture = Fixture::new(&[]);
        assert_eq!(fixture.rejection(0, "p", 1_000_000), None, "no limit");
        assert_eq!(fixture.rejection(0, "q", 1), None);
        fixture.change(&[(Limit::MaxPublishRate, 2), (Limit::MaxProducersPerTopic, 2)]);
        assert_eq!(
            fixture.rejection(0, "p", 2),
            None,
            "a new limit starts with one second's quota"
        );
        let fault = fixture.rejection(0, "p", 1).expect("the rate is reached");
        assert!(fault.message.contains("max_publish_rate of 2 messages"), "{fault}");
        let fault = fixture.rejection(2_000, "r", 1).expect("a third producer");
        assert_eq!(fault.kind, FaultKind::Exhausted);
        assert!(fault.message.contains("max_producers_per_topic"), "{fault}");
        let (attached, count) =
            fixture.admission.attach(Tick(2_000), name("r"), AccessMode::Shared, None);
        assert!(attached.is_err());
        assert_eq!(count, 2, "attached producers stay attached");
        fixture.change(&[(Limit::MaxProducersPerTopic, 3)]);
        assert_eq!(fixture.rejection(2_000, "r", 1_000_000), None);
        assert_eq!(
            fixture.rejection(2_000, "r", 1),
            None,
            "the rate limit is gone and the producer limit is raised"
        );
    }
}
