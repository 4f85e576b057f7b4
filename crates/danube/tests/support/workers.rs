//! A broker with a client, and a worker of the Rust SDK that the test controls.

use crate::harness::Node;
use crate::wire::within;
use danube_sdk::{Client, Outcome, Task, Worker};
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};

pub const JOBS: &str = "/default/jobs";

pub const LONG_TIME: Duration = Duration::from_secs(60);

/// A worker whose task outcomes the test decides. Dropping an [`OutcomeSender`] panics its handler.
pub struct ScriptedWorker {
    pub worker: Worker,
    pub started: mpsc::Receiver<(Task, OutcomeSender)>,
}

pub type OutcomeSender = oneshot::Sender<Outcome>;

impl ScriptedWorker {
    pub async fn start(client: &Client, topic: &str) -> ScriptedWorker {
        let (start, started) = mpsc::channel(1);
        let worker = client.worker(topic, "workers").start(move |task| {
            let start = start.clone();
            let (end, ended) = oneshot::channel();
            async move {
                start.send((task, end)).await?;
                Ok(ended.await.unwrap_or_else(|_| panic!("scripted")))
            }
        });
        ScriptedWorker { worker: worker.await.expect("starts"), started }
    }

    pub async fn next(&mut self) -> (Task, OutcomeSender) {
        within("a task", self.started.recv()).await.expect("the worker is running")
    }

    /// Waits for the next task, completes it with `outcome` and returns it.
    pub async fn end(&mut self, outcome: Outcome) -> Task {
        let (task, end) = self.next().await;
        end.send(outcome).expect("the handler is running");
        task
    }
}

pub async fn start() -> (Node, Client) {
    let node = Node::start();
    let client = Client::connect(&node.addresses().broker).await.expect("connects");
    (node, client)
}
