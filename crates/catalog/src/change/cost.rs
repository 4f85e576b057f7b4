//! Classifies changes by the work that they cause.

use super::Change;
use crate::Catalog;

impl Change {
    /// Returns whether the change affects only brokers and topic ownership. It leaves all topic
    /// settings as they are, so state that is derived from settings needs no check.
    pub(super) fn changes_only_owners(&self) -> bool {
        matches!(
            self,
            Change::AssignTopics(_)
                | Change::ReleaseTopics(_)
                | Change::LoseBroker(_)
                | Change::ForceMove(_)
                | Change::TakeOver(_)
                | Change::RegisterBroker(_)
        )
    }

    /// Returns whether the change only records the state of brokers or the owners of topics. It
    /// neither carries nor removes text of users, so it leaves nothing to erase.
    pub fn is_bookkeeping(&self) -> bool {
        self.changes_only_owners()
            || matches!(
                self,
                Change::AssignTopic(_)
                    | Change::ReleaseTopic(_)
                    | Change::ForgetTails(_)
                    | Change::StartIncarnation(_)
                    | Change::OpenLog(_)
                    | Change::RecordLogEnd(_)
                    | Change::SetBrokerBusy(_)
                    | Change::UpdateReplication(_)
            )
    }

    /// Returns whether the work of applying the change to `catalog` can grow with the number of
    /// topics. These changes are rare, and must take effect on all topics at once.
    pub fn may_visit_all_topics(&self, catalog: &Catalog) -> bool {
        match self {
            Change::RegisterBroker(_)
            | Change::RemoveBroker(_)
            | Change::FinalizeUpgrade(_)
            | Change::UseTasks(_)
            | Change::AcceptLog(_)
            | Change::ConfigureStorage(_)
            | Change::ConfigureWriteBuffer(_)
            | Change::UpdateReplication(_)
            | Change::DeleteNamespace(_)
            | Change::DeleteSchema(_)
            | Change::RestoreTopics(_) => true,
            Change::LoseBroker(_) | Change::ForceMove(_) => !catalog.moves_groups(),
            Change::TakeOver(claim) => claim.topics.len() > crate::OWNER_CHANGES_MAX,
            Change::ApplySteps(apply) => {
                let mut changes = apply.steps.iter().flat_map(|step| &step.changes);
                changes.any(|change| change.may_visit_all_topics(catalog))
            }
            _ => false,
        }
    }
}
