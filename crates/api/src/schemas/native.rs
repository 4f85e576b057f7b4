//! The service `danube.stream.v1.Schemas`, from which native clients fetch schemas.

use crate::dispatch::Dispatcher;
use crate::{adapter, typed};
use danube_broker_registry::native::get;
use danube_broker_registry::topic_config::get_for_producer;
use danube_wire::proto::stream as proto;
use danube_wire::proto::stream::schemas_server::Schemas;
use std::sync::Arc;

/// Implements the gRPC service `danube.stream.v1.Schemas`.
#[derive(Clone)]
pub struct NativeSchemas {
    dispatcher: Dispatcher,
    deps: Arc<danube_broker_registry::Schemas>,
}
impl NativeSchemas {
    pub fn new(
        dispatcher: Dispatcher,
        deps: Arc<danube_broker_registry::Schemas>,
    ) -> NativeSchemas {
        NativeSchemas { dispatcher, deps }
    }
}
/// The service type that the method macros refer to.
type This = NativeSchemas;

/// The schema RPCs that the HTTP and SQS APIs also call, without gRPC.
impl NativeSchemas {
    typed!(
        "Schemas", get_schema, proto::GetSchemaRequest => proto::GetSchemaResponse,
        |deps, _, request| get(deps, request)
    );
    typed!(
        "Schemas", get_topic_schema, proto::GetTopicSchemaRequest => proto::GetTopicSchemaResponse,
        |deps, caller, request| get_for_producer(deps, caller, request)
    );
}
impl Schemas for NativeSchemas {
    adapter!(get_schema, proto::GetSchemaRequest => proto::GetSchemaResponse);
    adapter!(get_topic_schema, proto::GetTopicSchemaRequest => proto::GetTopicSchemaResponse);
}
