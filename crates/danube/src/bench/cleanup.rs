//! Tracks and deletes the topics and schema subjects that a benchmark created. Only names that the
//! run generated are deleted, and a failed deletion is only a warning.

use danube_commands::channel::call;
use danube_commands::eprint_line;
use danube_core::TopicName;
use danube_ops::{AdminClient, OpError};
use danube_wire::proto::danube_admin::TopicRequest;
use danube_wire::proto::danube_schema::DeleteSchemaVersionRequest;
use futures::stream::{self, StreamExt, TryStreamExt};
use std::sync::{Arc, Mutex, PoisonError};
use tonic::{Code, Status};

/// Maximum number of concurrent deletions.
const DELETE_CONCURRENCY: usize = 64;

/// The resources that a benchmark run created. Clones share one list.
#[derive(Debug, Clone, Default)]
pub struct CreatedResources(Arc<Mutex<Vec<CreatedResource>>>);

/// A broker resource to delete after the run.
#[derive(Debug)]
enum CreatedResource {
    Topic(TopicName),
    /// A schema subject with one version.
    Subject(String),
}

impl CreatedResources {
    /// Records a topic whose name the run generated, for later deletion.
    pub fn topic(&self, name: &TopicName) {
        self.push(CreatedResource::Topic(name.clone()));
    }

    /// Records a schema subject with one version, for later deletion.
    pub fn subject(&self, name: &str) {
        self.push(CreatedResource::Subject(name.to_owned()));
    }

    fn push(&self, resource: CreatedResource) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).push(resource);
    }

    /// Deletes all recorded topics and schema subjects.
    pub async fn remove(&self, admin: &AdminClient) {
        let created = std::mem::take(&mut *self.0.lock().unwrap_or_else(PoisonError::into_inner));
        let (topics, subjects): (Vec<_>, Vec<_>) =
            created.into_iter().partition(|resource| matches!(resource, CreatedResource::Topic(_)));
        // Topics go first: a subject cannot be deleted while a topic uses it.
        for resources in [topics, subjects] {
            let removing = stream::iter(&resources).map(|resource| resource.remove(admin));
            let removed: Result<Vec<()>, _> =
                removing.buffer_unordered(DELETE_CONCURRENCY).try_collect().await;
            if let Err(error) = removed {
                eprint_line!(
                    "warning: failed to delete the benchmark's topics or schemas: {error}"
                );
                return;
            }
        }
    }
}

impl CreatedResource {
    async fn remove(&self, admin: &AdminClient) -> Result<(), OpError> {
        match self {
            CreatedResource::Subject(subject) => {
                let request = DeleteSchemaVersionRequest { subject: subject.clone(), version: 1 };
                let removed = call(admin.schemas().await?.delete_schema_version(request)).await;
                ignore_not_found(removed.map(|_| ()), subject)
            }
            CreatedResource::Topic(topic) => {
                // Some intents also create a dead-letter topic.
                for name in [topic.to_string(), topic.dead_letter()?.to_string()] {
                    let request = TopicRequest { name: name.clone() };
                    let removed = call(admin.topics().await?.delete_topic(request)).await;
                    ignore_not_found(removed.map(|_| ()), &name)?;
                }
                Ok(())
            }
        }
    }
}

/// Converts a deletion result, treating "not found" as success.
fn ignore_not_found(removed: Result<(), Status>, name: &str) -> Result<(), OpError> {
    match removed {
        Err(status) if status.code() != Code::NotFound => {
            Err(danube_ops::channel::error(&format!("cannot delete `{name}`"), &status))
        }
        _ => Ok(()),
    }
}
