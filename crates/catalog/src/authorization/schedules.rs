//! Checks that the creator of a schedule may still publish to its topic.

use crate::Catalog;
use crate::access::Permission;
use crate::security::Target;
use danube_core::name::{PrincipalName, TopicName};

impl Catalog {
    /// Returns the reason why the schedule `name` of `topic` is suspended, or `None` if it may
    /// publish. A schedule without a recorded creator is never suspended.
    pub fn schedule_suspension(
        &self,
        topic: &TopicName,
        name: &str,
        super_admins: &[PrincipalName],
    ) -> Option<String> {
        let creator = self.first_partition(topic)?.overrides.schedule_creators.get(name)?;
        let principal = &creator.principal;
        if self.is_revoked(&creator.subject, creator.issued_at) {
            return Some(format!("the token of its creator `{principal}` was revoked"));
        }
        let may_publish = super_admins.contains(&creator.subject)
            || self.allows(principal, Permission::Produce, Target::Topic(topic));
        (!may_publish)
            .then(|| format!("its creator `{principal}` lacks Produce on topic `{topic}`"))
    }
}
