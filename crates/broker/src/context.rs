//! What the calls of clients and administrators share.
//!
//! Law: what belongs to one call's operation is locked by that operation alone.

use crate::audit;
use crate::clock::Clock;
use crate::cluster;
use crate::metrics::{Figures, HISTORY_PAUSE, Process, Selector, Told};
use crate::node::Node;
use crate::options::BrokerOptions;
use crate::reconcile;
use crate::schema::Schemas;
use crate::storage::{self, Shipper};
use crate::topics::Topics;
use crate::wal;
use danube_core::position::Rfc3339;
use danube_core::{Incarnation, Offset, SubscriptionId, TopicId, TopicName, WallMs};
use danube_keys::TlsServer;
use danube_meta::Meta;
use danube_store::{Failing, Store};
use danube_tier::AwayDisk;
use parking_lot::Mutex;
use std::collections::{HashMap, HashSet, VecDeque};
use std::ops::Deref;
use std::sync::Arc;
use tokio::sync::Semaphore;

/// What calls share, beside what all parts of the broker have.
pub(crate) struct Context {
    pub(crate) topics: Arc<Topics>,
    /// Dead-letter topics of which a batch is being replayed.
    pub(crate) replaying: Mutex<HashSet<TopicId>>,
    /// One manifest at a time.
    pub(crate) applying: Semaphore,
    /// What overviews found of the age of unfinished messages.
    pub(crate) ages: Mutex<Ages>,
    /// Empty dead-letter topics that were deleted along with their topic, oldest first.
    pub(crate) deleted_with_source: Mutex<VecDeque<TopicName>>,
}

/// Of which subscription, its first unfinished offset, and when that message was published.
pub(crate) type Ages = HashMap<(TopicId, SubscriptionId), (Offset, u64)>;

impl Deref for Context {
    type Target = Topics;

    fn deref(&self) -> &Topics {
        &self.topics
    }
}

impl Context {
    /// What a broker has, from then on in line with the catalog.
    pub(crate) fn start(
        options: BrokerOptions,
        meta: Meta,
        store: Store,
        disk: Option<Arc<AwayDisk>>,
        incarnation: Incarnation,
        brokers: Option<crate::cluster::Brokers>,
    ) -> Arc<Context> {
        let node = Node::new(options, meta, store, incarnation, brokers);
        let topics = Topics::new(Schemas::new(node));
        reconcile::start(&topics);
        topics.start_unloading();
        topics.start_expiring();
        let context = Arc::new(Context {
            topics,
            replaying: Mutex::default(),
            applying: Semaphore::new(1),
            ages: Mutex::default(),
            deleted_with_source: Mutex::default(),
        });
        context.start_keeping_figures();
        audit::start(&context);
        context.start_shipping(disk);
        context
    }

    /// Has the metrics keep their last hour, for as long as there is a broker.
    fn start_keeping_figures(self: &Arc<Self>) {
        self.metrics.keep(self.figures(), self.clock.elapsed(), Clock::wall());
        let context = Arc::downgrade(self);
        tokio::spawn(async move {
            loop {
                tokio::time::sleep(HISTORY_PAUSE).await;
                let Some(context) = context.upgrade() else { return };
                // With many topics loaded this takes a while, in which nobody is to wait.
                let keep = move || {
                    context.metrics.keep(context.figures(), context.clock.elapsed(), Clock::wall());
                };
                if let Err(error) = tokio::task::spawn_blocking(keep).await {
                    tracing::error!(%error, "no figures are kept any more");
                    return;
                }
            }
        });
    }

    /// Has the log stored where the catalog says, for as long as there is a broker.
    fn start_shipping(self: &Arc<Self>, disk: Option<Arc<AwayDisk>>) {
        let retention = wal::start(self, disk.clone());
        if let Some(disk) = disk {
            // Older messages may be there only, and somebody may ask for them at once.
            let view = self.meta.view();
            let store = view
                .storage()
                .and_then(|storage| storage::place(storage, self.meta.node()).ok()?.open().ok());
            store.into_iter().for_each(|store| disk.serve_from(store));
            self.storage.has(disk);
        }
        let [context, buffered, fenced] = [self; 3].map(Arc::downgrade);
        let shipper = Shipper {
            buffer_cutter: Box::new(move |from| {
                Some(buffered.upgrade()?.store.buffer_cutter(from))
            }),
            fence: Box::new(move || {
                fenced.upgrade().into_iter().for_each(|it| cluster::fence(&it.topics))
            }),
            shared: Arc::clone(&self.storage),
            meta: self.meta.clone(),
            dir: self.options.log_dir(),
            has_heirs: self.brokers.is_some(),
            retention,
        };
        let shipping = tokio::spawn(shipper.run(move || {
            let context = context.upgrade()?;
            Some((context.store.cutter(), context.store.bases()))
        }));
        self.storage.is_run_by(shipping.abort_handle());
    }

    /// Sees to it that another machine could go on with everything, if that does not take long.
    pub(crate) async fn finish_shipping(self: &Arc<Self>) {
        let context = Arc::clone(self);
        let synced = tokio::task::spawn_blocking(move || context.store.sync()).await;
        if let Ok(Ok(end)) = synced {
            self.storage.finish(end).await;
        }
    }

    /// Why nothing can be written to the log, if that is so. Each question also has somebody try
    /// whether it is over.
    pub(crate) fn log_failing(self: &Arc<Self>) -> Option<String> {
        let Failing { since, why } = self.store.failing()?;
        let context = Arc::clone(self);
        // Nobody waits for it: the disk may take for ever.
        drop(tokio::task::spawn_blocking(move || context.store.probe()));
        Some(format!("nothing can be written since {}: {why}", Rfc3339(since)))
    }

    /// How the broker as a whole stands.
    fn figures(&self) -> Figures {
        let tls = self.options.security.tls.as_ref();
        let days = |expires: WallMs| (expires.0 as f64 - Clock::wall().0 as f64) / 86_400_000.0;
        Figures {
            node: self.meta.node(),
            topics_owned: self.meta.view().topics_owned(self.meta.node()),
            topics_loaded: self.topics.len() as u64,
            store: self.store.stats(),
            meta: self.meta.stats(),
            process: Process::read(),
            log_failing: self.store.failing().is_some().into(),
            connections: self.connections.counts(),
            handshakes_failed: self.connections.failures(),
            certificate_days: tls.map(|tls| days(tls.shown().expires_at())),
            certificates_refused: tls.map_or(0, TlsServer::refused),
            ..Figures::default()
        }
    }

    /// Everything counted, as OpenMetrics text.
    pub(crate) fn scrape(&self) -> String {
        self.metrics.render(self.figures(), self.clock.elapsed(), Clock::wall())
    }

    /// The series that `selectors` name, as they stand at `now` and as they were since `since`.
    pub(crate) fn history(&self, selectors: &[Selector], now: WallMs, since: WallMs) -> Vec<Told> {
        self.metrics.tell((self.figures(), self.clock.elapsed(), now), selectors, since)
    }
}
