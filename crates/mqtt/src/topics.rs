//! Creates and configures a broker topic that MQTT messages are mapped to. The topic must exist,
//! fsync before each ack, and have the schema subject that the mapping specifies.

use danube_broker_node::CatalogClient;
use danube_catalog::TopicOverrides;
use danube_catalog::change::{
    Change, ConfigureTopic, ConfigureTopicSchema, CreateNamespace, CreateTopic,
};
use danube_catalog::settings::Limit;
use danube_core::ids::partition_of;
use danube_core::{
    Delivery, Fault, FaultKind, Intent, SubjectName, TopicId, TopicName, ValidationPolicy,
    WalSyncMode,
};
use danube_wire::limit::{MESSAGE_LEN_MAX, ROUTING_KEY_LEN_MAX};
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::Relaxed};
use tokio::sync::Semaphore;

pub(crate) struct MappedTopic {
    pub(crate) name: TopicName,
    catalog: CatalogClient,
    /// The schema subject and policy to set on the topic, once the subject is in this broker's
    /// registry.
    schema: Option<(SubjectName, ValidationPolicy)>,
    /// Whether the MQTT mapping's schema settings have been applied to the topic. Later changes to
    /// them are not overwritten, so that two brokers with different mappings do not keep undoing
    /// each other's settings.
    has_set_schema: AtomicBool,
    /// The lowest `max_message_size` among the topic's partitions, as of the last batch.
    len_max: AtomicU32,
    /// Lets only one task at a time change the catalog for this topic.
    catalog_lock: Semaphore,
}

impl MappedTopic {
    pub(crate) fn new(
        name: TopicName,
        catalog: CatalogClient,
        schema: Option<(SubjectName, ValidationPolicy)>,
    ) -> MappedTopic {
        MappedTopic {
            name,
            catalog,
            schema,
            has_set_schema: false.into(),
            len_max: 0.into(),
            catalog_lock: Semaphore::new(1),
        }
    }

    /// Creates the topic and sets its sync mode and schema, where that is still needed. Fails with
    /// `Precondition` if the topic is `NonReliable`, which means that it stores no messages.
    pub(crate) async fn prepare(&self) -> Result<(), Fault> {
        /// Maximum number of catalog changes to prepare a topic: one each for the namespace, the
        /// topic, its sync mode and its schema.
        const CHANGES: usize = 4;
        if self.catalog_lock.available_permits() > 0 && self.next_change()?.is_none() {
            return Ok(());
        }
        let _permit = self.catalog_lock.acquire().await;
        for _ in 0..CHANGES {
            let Some((change, what)) = self.next_change()? else { break };
            Box::pin(self.commit(change)).await?;
            tracing::info!(topic = %self.name, "{what} for MQTT");
        }
        Ok(())
    }

    async fn commit(&self, change: Change) -> Result<(), Fault> {
        match self.catalog.commit_and_wait(change).await {
            Err(fault) if fault.kind != FaultKind::AlreadyExists => return Err(fault),
            Err(_) => self.catalog.catch_up().await,
            Ok(_) => {}
        }
        Ok(())
    }

    fn next_change(&self) -> Result<Option<(Change, &'static str)>, Fault> {
        let view = self.catalog.view();
        let name = &self.name;
        let partitions = view.partitions(name);
        if partitions.is_empty() {
            return Ok(Some(match view.namespace(&name.namespace()) {
                None => {
                    (CreateNamespace { name: name.namespace() }.into(), "created the namespace")
                }
                Some(_) => (
                    create(name).or_intent(&view, Some(Intent::EventStream)).into(),
                    "created the topic",
                ),
            }));
        }
        let schema =
            self.schema.as_ref().filter(|(subject, _)| view.subject(subject.as_str()).is_some());
        let mut len_max = MESSAGE_LEN_MAX;
        for (partition, topic) in
            partitions.iter().filter_map(|name| Some((name, view.topic(name)?)))
        {
            if topic.delivery == Delivery::NonReliable {
                return Err(Fault::precondition(format!(
                    "topic `{name}` is NonReliable and stores no messages; delete it, or map MQTT \
                     to another topic"
                )));
            }
            let settings = self.catalog.settings(&view, partition, topic);
            len_max = len_max.min(settings.limit(Limit::MaxMessageSize).value);
            if settings.wal_sync_mode.value != WalSyncMode::FsyncBatch {
                let set = TopicOverrides {
                    wal_sync_mode: Some(WalSyncMode::FsyncBatch),
                    ..Default::default()
                };
                let change = ConfigureTopic { topic: name.clone(), set, clear: Vec::new() };
                return Ok(Some((change.into(), "set wal_sync_mode to fsync_batch")));
            }
            let Some((subject, policy)) = schema else { continue };
            let is_current = topic.schema_subject.as_deref() == Some(subject.as_str())
                && topic.schema.validation_policy == *policy
                && topic.schema.enable_payload_validation;
            if topic.schema_subject.is_none() || !(is_current || self.has_set_schema.load(Relaxed))
            {
                let change = ConfigureTopicSchema {
                    topic: name.clone(),
                    subject: subject.clone(),
                    validation_policy: *policy,
                    enable_payload_validation: true,
                    by: "mqtt.topic_mappings".to_owned(),
                };
                return Ok(Some((change.into(), "set the schema subject")));
            }
        }
        self.has_set_schema.store(schema.is_some(), Relaxed);
        self.len_max.store(len_max, Relaxed);
        Ok(None)
    }

    /// Returns whether a message of `len` bytes is certain to be within the topic's limits on
    /// message size and routing key length, so that the exact check can be skipped.
    pub(crate) fn surely_fits(&self, len: usize) -> bool {
        len <= ROUTING_KEY_LEN_MAX.min(self.len_max.load(Relaxed) as usize)
    }

    /// Returns the schema subject to tag messages with. That is the topic's subject, if the mapping
    /// has a schema and the subject is registered.
    pub(crate) fn subject(&self) -> Option<String> {
        self.schema.as_ref()?;
        let view = self.catalog.view();
        let subject =
            view.topic(view.partitions(&self.name).first()?)?.schema_subject.as_deref()?;
        view.subject(subject).map(|_| subject.to_owned())
    }

    /// Returns the partition that the routing key `key` hashes to, and that partition's
    /// `max_message_size`.
    pub(crate) fn partition(&self, key: &str) -> (TopicName, u32) {
        let view = self.catalog.view();
        let partitions = view.partitions(&self.name);
        let name = partitions.get(partition_of(key, partitions.len().max(1))).unwrap_or(&self.name);
        let settings = view.topic(name).map(|topic| self.catalog.settings(&view, name, topic));
        (name.clone(), settings.map_or(MESSAGE_LEN_MAX, |of| of.limit(Limit::MaxMessageSize).value))
    }

    /// Returns the id of the dead-letter topic `<topic>-dlq`, and creates that topic if necessary.
    pub(crate) async fn dead_letters(&self) -> Result<TopicId, Fault> {
        let name = self.name.dead_letter()?;
        let find = || self.catalog.view().topic(&name).map(|topic| topic.id);
        if find().is_none() {
            self.commit(create(&name).into()).await?;
        }
        find().ok_or_else(|| Fault::precondition(format!("`{name}` is missing or has partitions")))
    }
}

fn create(name: &TopicName) -> CreateTopic {
    CreateTopic {
        name: name.clone(),
        partitions: None,
        intent: None,
        delivery: Delivery::Reliable,
        schema_subject: None,
        dead_letter_topic: None,
        implicit: true,
    }
}
