//! The compatible service `danube_schema.SchemaRegistry`, on the client and the admin port.

mod native;

pub use native::NativeSchemas;

use crate::dispatch::Dispatcher;
use crate::{adapter, typed, unary, unary_with_caller};
use danube_broker_registry::Schemas;
use danube_broker_registry::{check, compatibility, delete, get, register, topic_config};
use danube_wire::proto::danube_schema as proto;
use danube_wire::proto::danube_schema::schema_registry_server::SchemaRegistry;
use std::sync::Arc;

/// Implements the gRPC service `danube_schema.SchemaRegistry`.
#[derive(Clone)]
pub struct Registry {
    dispatcher: Dispatcher,
    deps: Arc<Schemas>,
}

impl Registry {
    pub fn new(dispatcher: Dispatcher, deps: Arc<Schemas>) -> Registry {
        Registry { dispatcher, deps }
    }
}

/// The service type that the method macros refer to.
type This = Registry;

/// The schema registry RPCs that the HTTP and SQS APIs also call, without gRPC.
impl Registry {
    typed!(
        "SchemaRegistry",
        get_topic_schema_config,
        proto::GetTopicSchemaConfigRequest => proto::GetTopicSchemaConfigResponse,
        |deps, _, request| topic_config::get(deps, request)
    );
}

impl SchemaRegistry for Registry {
    unary_with_caller!(
        "SchemaRegistry",
        register_schema,
        register::call,
        proto::RegisterSchemaRequest => proto::RegisterSchemaResponse
    );
    unary!(
        "SchemaRegistry",
        get_schema,
        get::by_id,
        proto::GetSchemaRequest => proto::GetSchemaResponse
    );
    unary!(
        "SchemaRegistry",
        get_latest_schema,
        get::latest,
        proto::GetLatestSchemaRequest => proto::GetSchemaResponse
    );
    unary!(
        "SchemaRegistry",
        list_versions,
        get::versions,
        proto::ListVersionsRequest => proto::ListVersionsResponse
    );
    unary_with_caller!(
        "SchemaRegistry",
        check_compatibility,
        check::call,
        proto::CheckCompatibilityRequest => proto::CheckCompatibilityResponse
    );
    unary_with_caller!(
        "SchemaRegistry",
        delete_schema_version,
        delete::version,
        proto::DeleteSchemaVersionRequest => proto::DeleteSchemaVersionResponse
    );
    unary_with_caller!(
        "SchemaRegistry",
        set_compatibility_mode,
        compatibility::set,
        proto::SetCompatibilityModeRequest => proto::SetCompatibilityModeResponse
    );
    unary_with_caller!(
        "SchemaRegistry",
        configure_topic_schema,
        topic_config::configure,
        proto::ConfigureTopicSchemaRequest => proto::ConfigureTopicSchemaResponse
    );
    unary_with_caller!(
        "SchemaRegistry",
        update_topic_validation_policy,
        topic_config::set_policy,
        proto::UpdateTopicValidationPolicyRequest => proto::UpdateTopicValidationPolicyResponse
    );
    adapter!(
        get_topic_schema_config,
        proto::GetTopicSchemaConfigRequest => proto::GetTopicSchemaConfigResponse
    );
    unary_with_caller!(
        "SchemaRegistry",
        list_subjects,
        get::subjects,
        proto::ListSubjectsRequest => proto::ListSubjectsResponse
    );
}
