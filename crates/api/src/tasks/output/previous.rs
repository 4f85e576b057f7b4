//! Implements `include_previous`: finds the task with which a reader begins, and leads the reader
//! from the end of one chain to the next task of the same name.
//!
//! Invariant: a task token stays within the tasks that it covers.

use super::Read;
use super::links::{ChainRead, LINKS_AFTER_GAP_MAX, NextLink};
use crate::tasks::chain::offset_of;
use crate::tasks::results::{self, Awaited};
use crate::tasks::{names, token};
use danube_core::task::TaskId;
use danube_core::{Fault, Offset};
use danube_wire::proto::task::{GetResultsRequest, Task};
use std::collections::BTreeMap;

/// The task that came before another one.
#[derive(Clone, Copy)]
enum Earlier {
    /// The later task is its successor or its retry.
    Continued(Offset),
    /// The later task has only taken over its name.
    SameName(Offset),
}

impl Earlier {
    fn task(self) -> Offset {
        match self {
            Earlier::Continued(task) | Earlier::SameName(task) => task,
        }
    }
}

impl ChainRead<'_> {
    /// Returns the task that the requested one continues or retries, or whose untaken signal has
    /// started it, if the caller may read that task.
    pub(super) async fn predecessor(&self) -> Result<Option<Offset>, Fault> {
        let Some(earlier) = self.earlier_than(self.requested.offset).await? else {
            return Ok(None);
        };
        if !self.can_read(earlier.task()).await? {
            return Ok(None);
        }
        let topics = &self.read.deps.topics;
        let is_predecessor = match earlier {
            Earlier::Continued(_) => true,
            Earlier::SameName(task) => {
                topics.has_left_start(&topics.get(&self.requested.topic).await?, task).await?
            }
        };
        Ok(is_predecessor.then_some(earlier.task()))
    }

    /// Decides which task to read after the current one, given its final state `row` and the task
    /// that follows it `in_chain`.
    pub(super) async fn next_of_name(
        &self,
        row: &Task,
        in_chain: Option<NextLink>,
    ) -> Result<Option<NextLink>, Fault> {
        if token::scope_of(&self.read.caller).is_some() {
            return Ok(in_chain);
        }
        match in_chain {
            None => self.next_chain().await,
            // Other tasks may have had the name between a failure and its retry.
            Some(NextLink::Adjacent(link))
                if self.name.is_some() && offset_of(&row.retried_as).is_some() =>
            {
                self.first_on_way_to(link).await.map(Some)
            }
            next => Ok(next),
        }
    }

    /// Decides which task to read after the current one, which is the last of its chain.
    async fn next_chain(&self) -> Result<Option<NextLink>, Fault> {
        let Read { deps, caller, task, .. } = &self.read;
        // Look the name up again, because the end of the current task may have started the next.
        let holder = match &self.name {
            Some(named) => names::holder(deps, caller, &named.queue, &named.name).await?,
            None => None,
        };
        let link = holder.map_or(self.requested.offset, |holder| holder.task);
        if link <= task.offset {
            return Ok(None);
        }
        self.first_on_way_to(link).await.map(Some)
    }

    /// Walks back from the later task `link`, and returns the one that follows the current task.
    async fn first_on_way_to(&self, mut link: Offset) -> Result<NextLink, Fault> {
        let Read { deps, task, .. } = &self.read;
        let queue = deps.topics.get(&task.topic).await?;
        for _ in 0..LINKS_AFTER_GAP_MAX {
            // A reader by name gets the tasks in the order in which they have had the name.
            let earlier = match queue.replaced_by(link).filter(|_| self.name.is_some()) {
                Some(replaced) => Some(replaced),
                None => self.earlier_than(link).await?.map(Earlier::task),
            };
            match earlier {
                Some(earlier) if earlier == task.offset => return Ok(NextLink::Adjacent(link)),
                Some(earlier) if task.offset < earlier => link = earlier,
                _ => break,
            }
        }
        Ok(NextLink::AfterGap(link))
    }

    async fn earlier_than(&self, link: Offset) -> Result<Option<Earlier>, Fault> {
        let Read { deps, caller, task, subscription, .. } = &self.read;
        let request = GetResultsRequest {
            topic: task.topic.to_string(),
            offsets: vec![link.0],
            subscription: subscription.as_ref().map(ToString::to_string).unwrap_or_default(),
            ..GetResultsRequest::default()
        };
        let pinned = BTreeMap::new();
        let found = results::look_up(deps, caller.clone(), &request, &pinned, Awaited::Finished);
        let Some(row) = Box::pin(found).await?.tasks.pop() else { return Ok(None) };
        // Check for a retry first, because it inherits the origin of the task that has failed.
        let failed = row.retry_of.parse().ok().filter(|id: &TaskId| id.topic == task.topic);
        let earlier = if let Some(failed) = failed {
            Some(Earlier::Continued(failed.offset))
        } else {
            let origin = self.origin(&self.logs_of(link).await?).await?;
            origin.map(if row.first_task.is_empty() {
                Earlier::SameName
            } else {
                Earlier::Continued
            })
        };
        Ok(earlier.filter(|earlier| earlier.task() < link))
    }
}
