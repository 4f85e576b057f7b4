//! Validates the section `limits`, which has one key for each shared resource.

use super::layer::LimitsLayer;
use super::resolve::ConfigValidator;
use crate::failure::Failure;
use danube_broker::{MqttOptions, Resource, SharedLimits};

/// The smallest allowed limit: with it, one tenant's share still leaves something for another
/// tenant.
const LIMIT_MIN: u64 = 4;

pub fn resolve(
    check: &ConfigValidator<'_>,
    layer: LimitsLayer,
    mqtt: Option<&MqttOptions>,
) -> Result<SharedLimits, Failure> {
    let mut limits = SharedLimits::default();
    for (key, limit) in layer {
        let setting = format!("limits.{}", key.escape_debug());
        let Some(resource) = Resource::ALL.into_iter().find(|resource| resource.key() == key)
        else {
            let source = check.source(&setting);
            let keys = Resource::ALL.map(Resource::key).join(", ");
            return Err(Failure::usage(format!("{source}: `{setting}` is not a key"))
                .help(format!("the section `limits` has {keys}")));
        };
        if limit < LIMIT_MIN {
            return Err(check.refuse(&setting, limit, &format!("must be at least {LIMIT_MIN}")));
        }
        limits.set(resource, limit);
    }
    let connections = Resource::MqttConnections;
    if let Some(mqtt) = mqtt.filter(|_| limits.get(connections) == connections.default_limit()) {
        limits.set(connections, mqtt.connection_limit());
    }
    Ok(limits)
}
