//! The principal in whose name a schedule publishes.

use super::{Principal, Target};
use crate::Catalog;
use crate::access::Permission;
use danube_core::ids::WallMs;
use danube_core::name::{PrincipalName, TopicName};
use serde::{Deserialize, Serialize};

/// Who set a schedule, as the token of that request said. The expiry of the token does not end
/// the schedule, but its revocation does.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Creator {
    /// Whose bindings and quota apply.
    pub principal: Principal,
    /// The name by which the token is revoked.
    pub subject: PrincipalName,
    /// When the token was issued, if it said so.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub issued_at: Option<WallMs>,
}

impl Catalog {
    /// Returns why the schedule `name` of `topic` may not fire, or `None` if it may. A schedule
    /// without a recorded creator always may.
    pub fn schedule_suspension(
        &self,
        topic: &TopicName,
        name: &str,
        super_admins: &[PrincipalName],
    ) -> Option<String> {
        let creator = self.first_partition(topic)?.overrides.schedule_creators.get(name)?;
        let who = &creator.principal;
        if self.is_revoked(&creator.subject, creator.issued_at) {
            return Some(format!("the token of its creator `{who}` was revoked"));
        }
        let may_publish = super_admins.contains(&creator.subject)
            || self.allows(who, Permission::Produce, Target::Topic(topic));
        (!may_publish).then(|| format!("its creator `{who}` lacks Produce on topic `{topic}`"))
    }
}
