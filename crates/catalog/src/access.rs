//! Who may call what: one closed table of all calls.
//!
//! A row says which permission a call needs, on what, and what the call may change. The operations of
//! the command line, their tools for agents, the console and the reference pages take it from here, and
//! so does whoever guards the calls. Permissions are those of the official product, under its names.
//!
//! Law: every method of the contract has exactly one row (a test holds the two against each other), so a
//! call that is not in the table is one that nobody can make.

use Effect::{Destructive, Read, Write};
use Permission::{
    Consume, Lookup, ManageBroker, ManageCluster, ManageNamespace, ManageSchema, ManageTopic,
    Produce, ReadPayload,
};
use Resource::{Caller, Cluster, Each, Namespace, Subject, Topic};
use danube_core::fault::Fault;

/// What a caller must be allowed to do.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Permission {
    /// See that a topic is there, and where.
    Lookup,
    /// Publish.
    Produce,
    /// Subscribe, receive and acknowledge.
    Consume,
    /// Hand over messages in the name of others, as an edge device does.
    Replicate,
    /// Read messages without a subscription.
    ReadPayload,
    /// Make, change and remove namespaces.
    ManageNamespace,
    /// See, make, change and remove topics and their subscriptions.
    ManageTopic,
    /// Read and register schemas, and say how topics validate.
    ManageSchema,
    /// See brokers and what they do, and move topics between them.
    ManageBroker,
    /// Everything that concerns the cluster as a whole.
    ManageCluster,
}

impl Permission {
    /// All ten.
    pub const ALL: [Permission; 10] = [
        Lookup,
        Produce,
        Consume,
        Permission::Replicate,
        ReadPayload,
        ManageNamespace,
        ManageTopic,
        ManageSchema,
        ManageBroker,
        ManageCluster,
    ];

    /// Its name in roles.
    pub fn as_str(self) -> &'static str {
        match self {
            Lookup => "Lookup",
            Produce => "Produce",
            Consume => "Consume",
            Permission::Replicate => "Replicate",
            ReadPayload => "ReadPayload",
            ManageNamespace => "ManageNamespace",
            ManageTopic => "ManageTopic",
            ManageSchema => "ManageSchema",
            ManageBroker => "ManageBroker",
            ManageCluster => "ManageCluster",
        }
    }

    /// Reads its name; case, `-` and `_` do not matter.
    ///
    /// # Errors
    /// [`Invalid`](crate::FaultKind::Invalid), with the names that there are.
    pub fn parse(text: &str) -> Result<Permission, Fault> {
        let bare = text.replace(['-', '_'], "");
        let found =
            Permission::ALL.into_iter().find(|one| one.as_str().eq_ignore_ascii_case(&bare));
        found.ok_or_else(|| {
            let names = Permission::ALL.map(Permission::as_str).join(", ");
            Fault::invalid(format!("`{}` is no permission; there are {names}", text.escape_debug()))
        })
    }
}

/// On what a permission is needed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Resource {
    /// The whole cluster.
    Cluster,
    /// The namespace that the request names.
    Namespace,
    /// The topic that the request names, or the one that its consumer or producer belongs to.
    Topic,
    /// The subject of schemas that the request names.
    Subject,
    /// Each topic of many: the answer has those on which its caller has the permission.
    Each,
    /// The caller itself, who needs no permission to be told of it.
    Caller,
}

/// What a call may change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Effect {
    /// Nothing.
    Read,
    /// It adds or sets something.
    Write,
    /// It removes or moves data, or a place in it.
    Destructive,
}

/// What there is to say about a call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Access {
    /// Its path on the wire.
    pub call: &'static str,
    /// What its caller must be allowed to do.
    pub permission: Permission,
    /// On what.
    pub resource: Resource,
    /// The most that it may change.
    pub effect: Effect,
}

impl Access {
    /// Whether it changes what administrators answer for, and not what clients do all day.
    pub fn is_administration(&self) -> bool {
        let is_daily =
            matches!(self.permission, Lookup | Produce | Consume | Permission::Replicate);
        self.effect != Read && !is_daily
    }

    /// The permission in a word; `none` where a caller needs none.
    pub fn needs(&self) -> &'static str {
        match self.resource {
            Caller => "none",
            _ => self.permission.as_str(),
        }
    }
}

const fn row(
    call: &'static str,
    permission: Permission,
    resource: Resource,
    effect: Effect,
) -> Access {
    Access { call, permission, resource, effect }
}

/// All calls.
#[rustfmt::skip]
pub const CALLS: &[Access] = &[
    row("/danube.ProducerService/CreateProducer", Produce, Topic, Write),
    row("/danube.ProducerService/SendMessage", Produce, Topic, Write),
    row("/danube.ConsumerService/Subscribe", Consume, Topic, Write),
    row("/danube.ConsumerService/ReceiveMessages", Consume, Topic, Write),
    row("/danube.ConsumerService/Ack", Consume, Topic, Write),
    row("/danube.ConsumerService/Nack", Consume, Topic, Write),
    row("/danube.ConsumerService/ExtendVisibility", Consume, Topic, Write),
    row("/danube.ConsumerService/ReportProgress", Consume, Topic, Write),
    // Who may acknowledge a task unread may cancel it.
    row("/danube.ConsumerService/CancelTaskTree", Consume, Topic, Destructive),
    row("/danube.task.v1.Tasks/CancelTasks", Consume, Topic, Destructive),
    row("/danube.task.v1.Tasks/CreateQueue", Produce, Topic, Write),
    row("/danube.task.v1.Tasks/ListTasks", ReadPayload, Each, Read),
    row("/danube.task.v1.Tasks/ParkTask", Consume, Topic, Write),
    // An answer is input, as a message is; so a worker cannot approve what it has asked about.
    row("/danube.task.v1.Tasks/ResumeTask", Produce, Topic, Write),
    row("/danube.task.v1.Tasks/ProbeTask", Produce, Topic, Read),
    row("/danube.task.v1.Tasks/SetSchedule", ManageTopic, Topic, Write),
    row("/danube.task.v1.Tasks/ListSchedules", ManageTopic, Topic, Read),
    row("/danube.Discovery/TopicLookup", Lookup, Topic, Read),
    row("/danube.Discovery/TopicPartitions", Lookup, Topic, Read),
    row("/danube.HealthCheck/HealthCheck", Lookup, Topic, Read),
    row("/danube.StorageService/ListSegmentDescriptors", Consume, Topic, Read),
    row("/danube_schema.SchemaRegistry/RegisterSchema", ManageSchema, Subject, Write),
    row("/danube_schema.SchemaRegistry/GetSchema", ManageSchema, Subject, Read),
    row("/danube_schema.SchemaRegistry/GetLatestSchema", ManageSchema, Subject, Read),
    row("/danube_schema.SchemaRegistry/ListVersions", ManageSchema, Subject, Read),
    row("/danube_schema.SchemaRegistry/CheckCompatibility", ManageSchema, Subject, Read),
    row("/danube_schema.SchemaRegistry/DeleteSchemaVersion", ManageSchema, Subject, Destructive),
    row("/danube_schema.SchemaRegistry/SetCompatibilityMode", ManageSchema, Subject, Write),
    row("/danube_schema.SchemaRegistry/ConfigureTopicSchema", ManageSchema, Topic, Write),
    row("/danube_schema.SchemaRegistry/UpdateTopicValidationPolicy", ManageSchema, Topic, Write),
    row("/danube_schema.SchemaRegistry/GetTopicSchemaConfig", ManageSchema, Topic, Read),
    row("/danube_schema.SchemaRegistry/ListSubjects", ManageSchema, Cluster, Read),
    row("/danube_admin.BrokerAdmin/ListBrokers", ManageBroker, Cluster, Read),
    row("/danube_admin.BrokerAdmin/GetLeaderBroker", ManageBroker, Cluster, Read),
    row("/danube_admin.BrokerAdmin/ListNamespaces", ManageNamespace, Cluster, Read),
    row("/danube_admin.BrokerAdmin/UnloadBroker", ManageBroker, Cluster, Write),
    row("/danube_admin.BrokerAdmin/ActivateBroker", ManageBroker, Cluster, Write),
    row("/danube_admin.BrokerAdmin/GetClusterBalance", ManageCluster, Cluster, Read),
    row("/danube_admin.BrokerAdmin/TriggerRebalance", ManageCluster, Cluster, Write),
    row("/danube_admin.BrokerAdmin/GetBrokerLogs", ManageBroker, Cluster, Read),
    row("/danube_admin.BrokerAdmin/GetMetricsSnapshot", ManageBroker, Cluster, Read),
    row("/danube_admin.ClusterAdmin/ClusterStatus", ManageCluster, Cluster, Read),
    row("/danube_admin.ClusterAdmin/AddNode", ManageCluster, Cluster, Write),
    row("/danube_admin.ClusterAdmin/PromoteNode", ManageCluster, Cluster, Write),
    row("/danube_admin.ClusterAdmin/RemoveNode", ManageCluster, Cluster, Destructive),
    row("/danube_admin.ClusterAdmin/JoinCluster", ManageCluster, Cluster, Write),
    row("/danube_admin.ClusterAdmin/ConfigureClusterStorage", ManageCluster, Cluster, Write),
    row("/danube_admin.ClusterAdmin/ConfigureObjectStore", ManageCluster, Cluster, Write),
    row("/danube_admin.ClusterAdmin/GetObjectStoreConfig", ManageCluster, Cluster, Read),
    row("/danube_admin.ClusterAdmin/ConfigureWriteBuffer", ManageCluster, Cluster, Write),
    row("/danube_admin.ClusterAdmin/ConfigureWalRetention", ManageCluster, Cluster, Write),
    row("/danube_admin.ClusterAdmin/ConfigureLoadManager", ManageCluster, Cluster, Write),
    row("/danube_admin.ClusterAdmin/ExportClusterConfig", ManageCluster, Cluster, Read),
    row("/danube_admin.ClusterAdmin/PlanDesiredState", ManageCluster, Cluster, Read),
    row("/danube_admin.ClusterAdmin/ApplyDesiredState", ManageCluster, Cluster, Destructive),
    row("/danube_admin.NamespaceAdmin/GetNamespaceTopics", ManageNamespace, Namespace, Read),
    row("/danube_admin.NamespaceAdmin/GetNamespacePolicies", ManageNamespace, Namespace, Read),
    row("/danube_admin.NamespaceAdmin/CreateNamespace", ManageNamespace, Namespace, Write),
    row("/danube_admin.NamespaceAdmin/DeleteNamespace", ManageNamespace, Namespace, Destructive),
    row("/danube_admin.TopicAdmin/ListNamespaceTopics", ManageTopic, Namespace, Read),
    row("/danube_admin.TopicAdmin/ListBrokerTopics", ManageTopic, Cluster, Read),
    row("/danube_admin.TopicAdmin/CreateTopic", ManageTopic, Topic, Write),
    row("/danube_admin.TopicAdmin/CreatePartitionedTopic", ManageTopic, Topic, Write),
    row("/danube_admin.TopicAdmin/DeleteTopic", ManageTopic, Topic, Destructive),
    row("/danube_admin.TopicAdmin/UnloadTopic", ManageTopic, Topic, Write),
    row("/danube_admin.TopicAdmin/ListSubscriptions", ManageTopic, Topic, Read),
    row("/danube_admin.TopicAdmin/Unsubscribe", ManageTopic, Topic, Destructive),
    row("/danube_admin.TopicAdmin/DescribeTopic", ManageTopic, Topic, Read),
    row("/danube_admin.TopicAdmin/SetSubscriptionFailurePolicy", ManageTopic, Topic, Write),
    row("/danube_admin.TopicAdmin/GetSubscriptionFailurePolicy", ManageTopic, Topic, Read),
    row("/danube_admin.TopicAdmin/SetSubscriptionDispatchConfig", ManageTopic, Topic, Write),
    row("/danube_admin.TopicAdmin/GetSubscriptionDispatchConfig", ManageTopic, Topic, Read),
    row("/danube_admin.TopicAdmin/UpdateTopicStorageMode", ManageTopic, Topic, Write),
    row("/danube_admin.TopicAdmin/PeekMessages", ReadPayload, Topic, Read),
    row("/danube_admin.TopicAdmin/GetTopicTimeRange", ManageTopic, Topic, Read),
    row("/danube_admin.TopicAdmin/SampleTopicJson", ReadPayload, Topic, Read),
    row("/danube_admin.TopicAdmin/InferTopicSchema", ReadPayload, Topic, Read),
    row("/danube_admin.TopicAdmin/ExplainConsumerStall", ManageTopic, Topic, Read),
    // On the source; the new topic needs `ManageTopic` as well.
    row("/danube_admin.TopicAdmin/BranchTopic", ManageTopic, Topic, Write),
    row("/danube_admin.TopicAdmin/SeekSubscription", ManageTopic, Topic, Destructive),
    row("/danube_admin.TopicAdmin/ReplayDlq", ManageTopic, Topic, Destructive),
    row("/danube_admin.SecurityAdmin/CreateRole", ManageCluster, Cluster, Write),
    row("/danube_admin.SecurityAdmin/GetRole", ManageCluster, Cluster, Read),
    row("/danube_admin.SecurityAdmin/ListRoles", ManageCluster, Cluster, Read),
    row("/danube_admin.SecurityAdmin/DeleteRole", ManageCluster, Cluster, Destructive),
    row("/danube_admin.SecurityAdmin/CreateBinding", ManageCluster, Cluster, Write),
    row("/danube_admin.SecurityAdmin/GetBinding", ManageCluster, Cluster, Read),
    row("/danube_admin.SecurityAdmin/ListBindings", ManageCluster, Cluster, Read),
    row("/danube_admin.SecurityAdmin/DeleteBinding", ManageCluster, Cluster, Destructive),
    row("/danube_admin.SecurityAdmin/ListAllBindings", ManageCluster, Cluster, Read),
    row("/danube_admin.SecurityAdmin/IssueToken", ManageCluster, Cluster, Write),
    row("/danube_admin.SecurityAdmin/RevokeToken", ManageCluster, Cluster, Destructive),
    row("/danube.control.v1.Control/CreateTopic", ManageTopic, Topic, Write),
    row("/danube.control.v1.Control/DescribeTopic", ManageTopic, Topic, Read),
    row("/danube.control.v1.Control/GetDocument", ManageCluster, Cluster, Read),
    row("/danube.control.v1.Control/ListDocuments", ManageCluster, Cluster, Read),
    row("/danube.control.v1.Control/PeekMessages", ReadPayload, Topic, Read),
    row("/danube.control.v1.Control/SeekSubscription", ManageTopic, Topic, Destructive),
    row("/danube.control.v1.Control/PurgeTopic", ManageTopic, Topic, Destructive),
    row("/danube.control.v1.Control/ListTopics", Lookup, Each, Read),
    row("/danube.control.v1.Control/ExplainFailurePolicy", ManageTopic, Topic, Read),
    row("/danube.control.v1.Control/ReplayDeadLetters", ManageTopic, Topic, Destructive),
    row("/danube.control.v1.Control/CheckSchema", ManageSchema, Subject, Read),
    row("/danube.control.v1.Control/DescribeSubject", ManageSchema, Subject, Read),
    row("/danube.control.v1.Control/SetCompatibility", ManageSchema, Subject, Write),
    row("/danube.control.v1.Control/DeleteSubject", ManageSchema, Subject, Destructive),
    row("/danube.control.v1.Control/ListSchemaHistory", ManageSchema, Subject, Read),
    row("/danube.control.v1.Control/ExplainTopic", ManageTopic, Topic, Read),
    row("/danube.control.v1.Control/ConfigureTopic", ManageTopic, Topic, Write),
    row("/danube.control.v1.Control/GetNamespacePolicies", ManageNamespace, Namespace, Read),
    row("/danube.control.v1.Control/SetNamespacePolicies", ManageNamespace, Namespace, Write),
    row("/danube.control.v1.Control/CreateSubscription", ManageTopic, Topic, Write),
    row("/danube.control.v1.Control/ApplyManifest", ManageCluster, Cluster, Destructive),
    row("/danube.control.v1.Control/ExportManifest", ManageCluster, Cluster, Read),
    row("/danube.control.v1.Control/ListDrift", ManageCluster, Cluster, Read),
    row("/danube.control.v1.Control/ListTemplates", ManageTopic, Cluster, Read),
    row("/danube.control.v1.Control/DeleteTemplate", ManageTopic, Cluster, Destructive),
    row("/danube.control.v1.Control/Overview", Lookup, Each, Read),
    row("/danube.control.v1.Control/ListConnections", ManageBroker, Cluster, Read),
    row("/danube.control.v1.Control/DescribeStorage", ManageCluster, Cluster, Read),
    row("/danube.control.v1.Control/DescribeCluster", ManageCluster, Cluster, Read),
    row("/danube.control.v1.Control/ForceMove", ManageCluster, Cluster, Destructive),
    row("/danube.control.v1.Control/FinalizeUpgrade", ManageCluster, Cluster, Destructive),
    row("/danube.control.v1.Control/WhoAmI", Lookup, Caller, Read),
    row("/danube.control.v1.Control/CheckAccess", ManageCluster, Cluster, Read),
    // To open one; each producer in it needs `Produce`, and each topic that is joined `Consume`.
    row("/danube.stream.v1.Stream/Session", Lookup, Topic, Write),
    // Each opens a session, so they need what it needs.
    row("/danube.stream.v1.Stream/Publish", Lookup, Topic, Write),
    row("/danube.stream.v1.Stream/Consume", Lookup, Topic, Write),
    row("/danube.stream.v1.Schemas/GetSchema", Lookup, Subject, Read),
];

/// The one page that Prometheus asks for. It names topics, as an answer of `ListTopics` does.
pub const METRICS: Access = row("/metrics", Lookup, Cluster, Read);

/// The row of `call`; what names a call that does not exist is not compiled.
///
/// # Panics
/// When there is no such call.
pub const fn of(call: &str) -> Access {
    let mut at = 0;
    while at < CALLS.len() {
        if is_same(CALLS[at].call.as_bytes(), call.as_bytes()) {
            return CALLS[at];
        }
        at += 1;
    }
    panic!("no such call in the table of permissions")
}

/// The row of a method as Rust has it: `of_method("TopicAdmin", "delete_topic")`. What names a method that
/// does not exist is not compiled.
///
/// # Panics
/// When there is no such method.
pub const fn of_method(service: &str, method: &str) -> Access {
    let mut at = 0;
    while at < CALLS.len() {
        if is_method(CALLS[at].call.as_bytes(), service.as_bytes(), method.as_bytes()) {
            return CALLS[at];
        }
        at += 1;
    }
    panic!("no such method in the table of permissions")
}

/// Compares from the end: `/package.Service/MethodName` with `Service` and `method_name`.
const fn is_method(call: &[u8], service: &[u8], method: &[u8]) -> bool {
    let (mut end, mut left) = (call.len(), method.len());
    while left > 0 {
        left -= 1;
        if method[left] == b'_' {
            continue;
        }
        if end == 0 || !call[end - 1].eq_ignore_ascii_case(&method[left]) {
            return false;
        }
        end -= 1;
    }
    if end == 0 || call[end - 1] != b'/' {
        return false;
    }
    end -= 1;
    left = service.len();
    while left > 0 {
        left -= 1;
        if end == 0 || call[end - 1] != service[left] {
            return false;
        }
        end -= 1;
    }
    end > 0 && call[end - 1] == b'.'
}

const fn is_same(one: &[u8], other: &[u8]) -> bool {
    let mut at = 0;
    while at < one.len() && at < other.len() && one[at] == other[at] {
        at += 1;
    }
    at == one.len() && at == other.len()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn every_method_of_the_contract_has_one_row() {
        let contract = include_str!("../../wire/contract.txt");
        let methods = contract.lines().filter_map(|line| line.trim().strip_prefix("rpc "));
        let methods = methods.filter_map(|line| line.split(' ').next());
        let methods: BTreeSet<&str> = methods.collect();
        let rows: BTreeSet<&str> = CALLS.iter().map(|row| row.call).collect();
        assert_eq!(rows, methods);
        assert_eq!(rows.len(), CALLS.len(), "each once");
    }

    #[test]
    fn a_row_is_found_by_its_whole_path() {
        let access = of("/danube_admin.TopicAdmin/DeleteTopic");
        assert_eq!((access.permission, access.effect), (ManageTopic, Destructive));
        assert!(!is_same(b"/a/b", b"/a/bc"));
        for row in CALLS {
            let (service, method) = row.call.rsplit_once('/').expect("a path");
            let service = service.rsplit_once('.').expect("a package").1;
            assert_eq!(of_method(service, method), *row, "as Rust has it, or as the wire does");
        }
        assert_eq!(of_method("TopicAdmin", "delete_topic"), access);
    }
}
