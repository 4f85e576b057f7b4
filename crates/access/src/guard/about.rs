//! Maps each request type to the resource that it is authorized against. An RPC whose request type
//! has no mapping does not compile.

use crate::rights;
use danube_catalog::access::Access;
use danube_catalog::access::Permission::{self, ManageTopic, Produce};
use danube_catalog::security::Target;
use danube_catalog::{Catalog, is_audit_topic};
use danube_core::name::{PrincipalName, RoleName};
use danube_core::task::TaskId;
use danube_core::{
    ConsumerId, Fault, FaultKind, NamespaceName, ProducerId, SchemaId, SubjectName,
    SubscriptionName, TopicId, TopicName,
};
use danube_wire::proto::danube::health_check_request::ClientType;
use danube_wire::proto::{
    control, danube, danube_admin as admin, danube_schema as schema, stream, task,
};
use std::fmt;

/// RPCs that permanently remove messages and are therefore denied on audit topics.
const REMOVING: [&str; 5] = [
    "/danube.ConsumerService/CancelTaskTree",
    "/danube.task.v1.Tasks/CancelTasks",
    "/danube.task.v1.Tasks/ParkTask",
    "/danube_admin.TopicAdmin/DeleteTopic",
    "/danube.control.v1.Control/PurgeTopic",
];

/// The resource on which a caller needs a permission.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum About {
    /// The cluster as a whole.
    Cluster,
    Namespace(NamespaceName),
    Topic(TopicName),
    Subject(SubjectName),
    /// A role, binding or token, described as text for the audit log. Requires a cluster-wide
    /// permission.
    Rights(String),
    /// An object that the request gives by a number. A refusal repeats the number and not the name,
    /// which may be another tenant's.
    Numbered {
        kind: &'static str,
        id: u64,
        found: Box<About>,
    },
    /// No single existing resource. The permission on any resource suffices, and the handler must
    /// filter its response.
    Unknown,
}

impl About {
    /// Converts the resource to the catalog's authorization target; `None` if the permission on any
    /// resource suffices.
    pub(super) fn target(&self) -> Option<Target<'_>> {
        match self {
            About::Cluster | About::Rights(_) => Some(Target::Cluster),
            About::Namespace(name) => Some(Target::Namespace(name)),
            About::Topic(name) => Some(Target::Topic(name)),
            About::Subject(name) => Some(Target::Subject(name)),
            About::Numbered { found, .. } => found.target(),
            About::Unknown => None,
        }
    }

    /// Returns the object that a number stands for, or else this one.
    pub(super) fn resolved(&self) -> &About {
        match self {
            About::Numbered { found, .. } => found,
            named => named,
        }
    }

    /// Describes the object with no more than the request has said of it.
    pub(super) fn as_requested(&self) -> String {
        match self {
            About::Numbered { kind, id, .. } => format!("{kind} `{id}`"),
            named => named.to_string(),
        }
    }
}

impl About {
    /// Rejects a write to an audit topic.
    ///
    /// # Errors
    /// `Denied`.
    pub(super) fn check_written(&self) -> Result<(), Fault> {
        match self {
            About::Topic(name) if is_audit_topic(name) => Err(Fault::new(
                FaultKind::Denied,
                format!(
                    "`{name}` is an audit log: only brokers write to it, and its entries cannot \
                     be removed"
                ),
            )),
            _ => Ok(()),
        }
    }

    /// Rejects an RPC that would remove messages from an audit topic.
    ///
    /// # Errors
    /// `Denied`.
    pub(super) fn check(&self, access: &Access) -> Result<(), Fault> {
        if REMOVING.contains(&access.call) { self.check_written() } else { Ok(()) }
    }
}

impl fmt::Display for About {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            About::Cluster => f.write_str("the cluster"),
            About::Rights(what) => f.write_str(what),
            About::Namespace(name) => write!(f, "namespace `{name}`"),
            About::Topic(name) => write!(f, "topic `{name}`"),
            About::Subject(name) => write!(f, "schema subject `{name}`"),
            About::Numbered { found, .. } => found.fmt(f),
            About::Unknown => f.write_str("anything"),
        }
    }
}

/// A request that identifies the resources that it must be authorized against.
pub trait Names {
    /// Returns the resource on which the caller needs the RPC's permission.
    ///
    /// # Errors
    /// `Invalid` if the request contains a malformed name.
    fn about(&self, view: &Catalog) -> Result<About, Fault>;

    /// Returns a second topic that the request names, with the permission that the caller needs on
    /// it.
    ///
    /// # Errors
    /// `Invalid` if the topic name is malformed.
    fn besides(&self) -> Result<Option<(Permission, TopicName)>, Fault> {
        Ok(None)
    }

    /// Returns the topic whose owner must handle the request, if it differs from the topic that is
    /// authorized.
    fn answered_at(&self, _: &Catalog) -> Option<TopicName> {
        None
    }
}

fn topic(name: &str) -> Result<About, Fault> {
    TopicName::parse(name).map(About::Topic)
}

fn of_task(id: &str) -> Result<About, Fault> {
    id.parse().map(|id: TaskId| About::Topic(id.topic))
}

fn namespace(name: &str) -> Result<About, Fault> {
    NamespaceName::parse(name).map(About::Namespace)
}

fn subject(name: &str) -> Result<About, Fault> {
    SubjectName::parse(name).map(About::Subject)
}

fn tokens(subject: &str) -> Result<About, Fault> {
    Ok(About::Rights(format!("tokens of `{}`", PrincipalName::parse(subject)?)))
}

/// Resolves the topic of the producer or consumer `id` as the resource to authorize.
fn topic_with(view: &Catalog, id: u64, topic: Option<TopicId>) -> Result<About, Fault> {
    let known = topic.and_then(|topic| view.topic_by_id(topic));
    // A client whose topic was deleted must be admitted so that it learns of the deletion.
    let found = known.map_or(About::Unknown, |(name, _)| About::Topic(name.clone()));
    Ok(About::Numbered { kind: "the topic of client", id, found: Box::new(found) })
}

fn schema_with(view: &Catalog, id: u64) -> Result<About, Fault> {
    let known = view.subject_by_id(SchemaId(id));
    // Only a caller with rights on all subjects learns that an id is unused.
    let found = known.map_or(About::Cluster, |(name, _)| About::Subject(name.clone()));
    Ok(About::Numbered { kind: "schema id", id, found: Box::new(found) })
}

fn sent(id: Option<&danube::MsgId>) -> Result<About, Fault> {
    id.map_or(Ok(About::Unknown), |id| topic(&id.topic_name))
}

fn on(
    permission: Permission,
    name: Option<&str>,
) -> Result<Option<(Permission, TopicName)>, Fault> {
    let name = name.filter(|name| !name.is_empty());
    name.map(|name| Ok((permission, TopicName::parse(name)?))).transpose()
}

/// Returns the dead-letter topic that a replay request reads from.
fn letters(it: &control::ReplayDeadLettersRequest, view: &Catalog) -> Option<TopicName> {
    dead_letter_topic_of(
        view,
        &it.name,
        it.subscription.as_deref(),
        it.dead_letter_topic.as_deref(),
    )
}

fn official_letters(it: &admin::ReplayDlqRequest, view: &Catalog) -> Option<TopicName> {
    dead_letter_topic_of(view, &it.topic, Some(&it.subscription), it.dlq_topic.as_deref())
}

fn dead_letter_topic_of(
    view: &Catalog,
    topic: &str,
    subscription: Option<&str>,
    given: Option<&str>,
) -> Option<TopicName> {
    let subscription = subscription.and_then(|name| SubscriptionName::parse(name).ok());
    match given {
        Some(given) => TopicName::parse(given).ok(),
        None => Some(
            view.resolve_dead_letter_topic(&TopicName::parse(topic).ok()?, subscription.as_ref()),
        ),
    }
}

/// Implements [`Names`] for request types. Each entry gives the resource to authorize; after `and`,
/// the permission needed on a second topic; after `at`, the topic whose owner handles the request.
macro_rules! names {
    ($($request:ty: |$self:ident, $view:pat_param| $about:expr $(, and $besides:expr $(=> at $at:path)?)?;)+) => {$(
        impl Names for $request {
            fn about(&self, $view: &Catalog) -> Result<About, Fault> {
                let $self = self;
                $about
            }
            $(
                fn besides(&self) -> Result<Option<(Permission, TopicName)>, Fault> {
                    let $self = self;
                    $besides
                }
                $(
                    fn answered_at(&self, view: &Catalog) -> Option<TopicName> {
                        $at(self, view)
                    }
                )?
            )?
        }
    )+};
}

/// Implements [`Names`] for request types that need a cluster-wide permission.
macro_rules! cluster {
    ($($request:ty),+ $(,)?) => {$(
        impl Names for $request {
            fn about(&self, _: &Catalog) -> Result<About, Fault> {
                Ok(About::Cluster)
            }
        }
    )+};
}

names! {
    danube::ProducerRequest: |it, _| topic(&it.topic_name);
    danube::StreamMessage: |it, _| sent(it.msg_id.as_ref());
    danube::ConsumerRequest: |it, _| topic(&it.topic_name);
    danube::ReceiveRequest: |it, view| {
        topic_with(view, it.consumer_id, ConsumerId(it.consumer_id).topic())
    };
    danube::AckRequest: |it, _| sent(it.msg_id.as_ref());
    danube::NackRequest: |it, _| sent(it.msg_id.as_ref());
    danube::ExtendVisibilityRequest: |it, _| sent(it.msg_id.as_ref());
    danube::ReportProgressRequest: |it, _| sent(it.msg_id.as_ref());
    danube::CancelTaskTreeRequest: |it, _| topic(&it.topic_name);
    danube::TopicLookupRequest: |it, _| topic(&it.topic);
    danube::HealthCheckRequest: |it, view| topic_with(view, it.id, match it.client() {
        ClientType::Producer => ProducerId(it.id).topic(),
        ClientType::Consumer => ConsumerId(it.id).topic(),
    });
    danube::ListSegmentDescriptorsRequest: |it, _| topic(&it.topic);

    task::ListTasksRequest: |_it, _| Ok(About::Unknown);
    task::CancelTasksRequest: |it, _| topic(&it.topic);
    task::CreateQueueRequest: |it, _| topic(&it.topic);
    task::ParkTaskRequest: |it, _| of_task(&it.task);
    task::ResumeTaskRequest: |it, _| of_task(&it.task);
    task::ProbeTaskRequest: |it, _| topic(&it.topic);
    task::ListSchedulesRequest: |it, _| topic(&it.topic);
    // A schedule publishes on behalf of the caller that sets it.
    task::SetScheduleRequest: |it, _| topic(&it.topic), and on(
        Produce,
        it.schedule.as_ref().map(|_| it.topic.as_str()),
    );

    schema::RegisterSchemaRequest: |it, _| subject(&it.subject);
    schema::GetSchemaRequest: |it, view| schema_with(view, it.schema_id);
    schema::GetLatestSchemaRequest: |it, _| subject(&it.subject);
    schema::ListVersionsRequest: |it, _| subject(&it.subject);
    schema::CheckCompatibilityRequest: |it, _| subject(&it.subject);
    schema::DeleteSchemaVersionRequest: |it, _| subject(&it.subject);
    schema::SetCompatibilityModeRequest: |it, _| subject(&it.subject);
    schema::ConfigureTopicSchemaRequest: |it, _| topic(&it.topic_name);
    schema::UpdateTopicValidationPolicyRequest: |it, _| topic(&it.topic_name);
    schema::GetTopicSchemaConfigRequest: |it, _| topic(&it.topic_name);
    stream::GetSchemaRequest: |it, view| match &it.which {
        Some(stream::get_schema_request::Which::SchemaId(id)) => schema_with(view, *id),
        Some(stream::get_schema_request::Which::Subject(name)) => subject(name),
        None => Ok(About::Unknown),
    };

    admin::NamespaceRequest: |it, _| namespace(&it.name);
    admin::NewTopicRequest: |it, _| topic(&it.name);
    admin::PartitionedTopicRequest: |it, _| topic(&it.base_name);
    admin::TopicRequest: |it, _| topic(&it.name);
    admin::DescribeTopicRequest: |it, _| topic(&it.name);
    admin::SubscriptionRequest: |it, _| topic(&it.topic);
    // Failed messages are published to the dead-letter topic on behalf of the caller that sets the
    // policy.
    admin::SetSubscriptionFailurePolicyRequest: |it, _| topic(&it.topic), and on(
        Produce,
        it.failure_policy.as_ref().and_then(|policy| policy.dead_letter_topic.as_deref()),
    );
    admin::GetSubscriptionFailurePolicyRequest: |it, _| topic(&it.topic);
    admin::SetSubscriptionDispatchConfigRequest: |it, _| topic(&it.topic);
    admin::GetSubscriptionDispatchConfigRequest: |it, _| topic(&it.topic);
    admin::UpdateTopicStorageModeRequest: |it, _| topic(&it.topic_name);
    admin::PeekMessagesRequest: |it, _| topic(&it.topic);
    admin::SampleTopicJsonRequest: |it, _| topic(&it.topic);
    admin::InferTopicSchemaRequest: |it, _| topic(&it.topic);
    admin::ExplainConsumerStallRequest: |it, _| topic(&it.topic);
    admin::BranchTopicRequest: |it, _| topic(&it.source_topic), and on(
        ManageTopic,
        Some(&it.target_topic),
    );
    admin::SeekSubscriptionRequest: |it, _| topic(&it.topic);
    admin::ReplayDlqRequest: |it, _| topic(&it.topic), and on(
        ManageTopic,
        it.dlq_topic.as_deref(),
    ) => at official_letters;

    admin::CreateRoleRequest: |it, _| {
        let role = rights::role(it.role.as_ref())?;
        Ok(About::Rights(format!("role `{}`: {}", role.name, role.permissions)))
    };
    admin::DeleteRoleRequest: |it, _| {
        Ok(About::Rights(format!("role `{}`", RoleName::parse(&it.name)?)))
    };
    admin::CreateBindingRequest: |it, _| {
        Ok(About::Rights(rights::binding(it.binding.as_ref())?.to_string()))
    };
    admin::DeleteBindingRequest: |it, _| {
        let key = rights::key(&it.scope, &it.resource_name, &it.binding_id)?;
        Ok(About::Rights(format!("binding `{key}`")))
    };
    admin::IssueTokenRequest: |it, _| tokens(&it.subject);
    admin::RevokeTokenRequest: |it, _| tokens(&it.subject);

    control::CreateTopicRequest: |it, _| topic(&it.name);
    control::DescribeTopicRequest: |it, _| topic(&it.name);
    control::PeekMessagesRequest: |it, _| topic(&it.name);
    control::SeekSubscriptionRequest: |it, _| topic(&it.name);
    control::PurgeTopicRequest: |it, _| topic(&it.name);
    control::ListTopicsRequest: |it, _| many(&it.namespace);
    control::OverviewRequest: |it, _| many(&it.namespace);
    control::ExplainFailurePolicyRequest: |it, _| topic(&it.topic);
    control::ReplayDeadLettersRequest: |it, _| topic(&it.name), and on(
        Produce,
        it.to.as_deref(),
    ) => at letters;
    control::ExplainTopicRequest: |it, _| topic(&it.name);
    control::ConfigureTopicRequest: |it, _| topic(&it.topic), and on(
        Produce,
        it.dead_letter_topic.as_deref(),
    );
    control::CreateSubscriptionRequest: |it, _| topic(&it.topic);
    control::GetNamespacePoliciesRequest: |it, _| namespace(&it.namespace);
    control::SetNamespacePoliciesRequest: |it, _| namespace(&it.namespace);
    control::CheckSchemaRequest: |it, _| subject(&it.subject);
    control::DescribeSubjectRequest: |it, _| subject(&it.subject);
    control::SetCompatibilityRequest: |it, _| subject(&it.subject);
    control::DeleteSubjectRequest: |it, _| subject(&it.subject);
    control::ListSchemaHistoryRequest: |it, _| match (&it.subject, &it.topic) {
        (Some(name), _) => subject(name),
        (None, Some(name)) => topic(name),
        (None, None) => Ok(About::Cluster),
    };
}

cluster! {
    admin::Empty, admin::BrokerRequest, admin::UnloadBrokerRequest, admin::ActivateBrokerRequest,
    admin::ClusterBalanceRequest, admin::RebalanceRequest, admin::GetBrokerLogsRequest,
    admin::GetMetricsSnapshotRequest, admin::AddNodeRequest, admin::PromoteNodeRequest,
    admin::RemoveNodeRequest, admin::JoinClusterRequest, admin::ConfigureClusterStorageRequest,
    admin::ConfigureObjectStoreRequest, admin::ConfigureWriteBufferRequest,
    admin::ConfigureWalRetentionRequest, admin::ConfigureLoadManagerRequest,
    admin::ExportClusterConfigRequest, admin::PlanDesiredStateRequest,
    admin::ApplyDesiredStateRequest, admin::GetRoleRequest,
    admin::GetBindingRequest,
    admin::ListBindingsRequest,     schema::ListSubjectsRequest, control::GetDocumentRequest,
    control::ListDocumentsRequest, control::ApplyManifestRequest, control::ExportManifestRequest,
    control::ListDriftRequest, control::ListConnectionsRequest, control::ListTemplatesRequest,
    control::DescribeStorageRequest, control::DeleteTemplateRequest,
    control::WhoAmIRequest, control::CheckAccessRequest, control::DescribeClusterRequest,
    control::ForceMoveRequest, control::FinalizeUpgradeRequest,
}

/// Validates the optional namespace of a list request. The handler limits the response to topics
/// that the caller may look up.
fn many(name: &str) -> Result<About, Fault> {
    if !name.is_empty() {
        NamespaceName::parse(name)?;
    }
    Ok(About::Unknown)
}
