//! Redis Streams with consumer groups, through the `redis` crate.

use super::{Connection, Consumer, PREFETCH, Producer, SETUP_CONCURRENCY, SUBSCRIPTION, Target};
use anyhow::Result;
use bytes::Bytes;
use futures::{Stream, StreamExt, stream};
use redis::aio::MultiplexedConnection;
use redis::io::tcp::TcpSettings;
use redis::{AsyncConnectionConfig, Client, Cmd, IntoConnectionInfo, Pipeline, cmd};

const FIELD: &str = "m";
/// The most streams in one XREADGROUP. With 1,000 queues, a read for each stream makes the work
/// queue several times slower. One read for all of them doubles the end-to-end latency, because
/// every call visits each of its streams.
const STREAMS_PER_READ: usize = 125;

/// An entry's id, and its only field with the value.
type Entry = (String, ((), Vec<u8>));

pub struct Redis {
    client: Client,
    /// Pipelines the commands of all producers.
    shared: MultiplexedConnection,
}

async fn connect(client: &Client) -> Result<MultiplexedConnection> {
    // A blocking read may wait for any time.
    let config = AsyncConnectionConfig::new().set_response_timeout(None);
    let config = config.set_connection_timeout(None);
    Ok(client.get_multiplexed_async_connection_with_config(&config).await?)
}

impl Redis {
    async fn consumer(&self, streams: &[String]) -> Result<GroupMember> {
        // A blocking read occupies its connection, so each consumer needs its own.
        let mut connection = connect(&self.client).await?;
        let name: u64 = cmd("CLIENT").arg("ID").query_async(&mut connection).await?;
        let mut read = cmd("XREADGROUP");
        read.arg("GROUP").arg(SUBSCRIPTION).arg(name);
        read.arg("COUNT").arg(PREFETCH).arg("BLOCK").arg(0);
        read.arg("STREAMS").arg(streams).arg(vec![">"; streams.len()]);
        Ok(GroupMember { connection, read, acks: Pipeline::new() })
    }
}

impl Connection for Redis {
    type Producer = Appender;
    type Consumer = GroupMember;

    async fn create_queues(target: &Target, queues: &[String]) -> Result<String> {
        let url = &target.urls[0];
        let mut connection = Redis::open(url).await?.shared;
        for queue in queues {
            let mut create = cmd("XGROUP");
            create.arg("CREATE").arg(queue).arg(SUBSCRIPTION).arg("0").arg("MKSTREAM");
            match create.exec_async(&mut connection).await {
                Err(error) if error.code() == Some("BUSYGROUP") => {}
                created => created?,
            }
        }
        Ok(url.clone())
    }

    async fn open(url: &str) -> Result<Redis> {
        // The other two libraries turn Nagle's algorithm off by default.
        let tcp = TcpSettings::default().set_nodelay(true);
        let client = Client::open(url.into_connection_info()?.set_tcp_settings(tcp))?;
        Ok(Redis { shared: connect(&client).await?, client })
    }

    async fn producer(&self, queue: &str) -> Result<Appender> {
        Ok(Appender { connection: self.shared.clone(), stream: queue.to_owned() })
    }

    fn consumers(&self, queues: &[String]) -> impl Stream<Item = Result<GroupMember>> {
        stream::iter(queues.chunks(STREAMS_PER_READ))
            .map(|streams| self.consumer(streams))
            .buffer_unordered(SETUP_CONCURRENCY)
    }
}

pub struct Appender {
    connection: MultiplexedConnection,
    stream: String,
}

impl Producer for Appender {
    async fn publish(&self, payload: Bytes) -> Result<()> {
        let mut add = cmd("XADD");
        add.arg(&self.stream).arg("*").arg(FIELD).arg(payload.as_ref());
        Ok(add.exec_async(&mut self.connection.clone()).await?)
    }
}

/// Alternates between reading and acknowledging. Reading ahead during the acks is no faster.
pub struct GroupMember {
    connection: MultiplexedConnection,
    read: Cmd,
    /// An XACK for each stream in the last read.
    acks: Pipeline,
}

impl Consumer for GroupMember {
    async fn receive(&mut self) -> Result<Vec<Bytes>> {
        let streams: Vec<(String, Vec<Entry>)> =
            self.read.query_async(&mut self.connection).await?;
        let mut payloads = Vec::new();
        for (stream, entries) in streams {
            self.acks.cmd("XACK").arg(stream).arg(SUBSCRIPTION);
            for (id, (_field, payload)) in entries {
                self.acks.arg(id);
                payloads.push(Bytes::from(payload));
            }
        }
        Ok(payloads)
    }

    async fn ack(&mut self) -> Result<()> {
        self.acks.exec_async(&mut self.connection).await?;
        self.acks.clear();
        Ok(())
    }
}
