//! Redis Streams with consumer groups, through the `redis` crate.

use super::{BATCH_MAX, Connection, Consumer, Producer, SUBSCRIPTION, Target};
use anyhow::Result;
use bytes::Bytes;
use redis::aio::MultiplexedConnection;
use redis::io::tcp::TcpSettings;
use redis::{AsyncConnectionConfig, Client, IntoConnectionInfo, cmd};

const FIELD: &str = "m";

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

    async fn consumer(&self, queue: &str) -> Result<GroupMember> {
        // A blocking read occupies its connection, so each consumer needs its own.
        let mut connection = connect(&self.client).await?;
        let name = cmd("CLIENT").arg("ID").query_async(&mut connection).await?;
        Ok(GroupMember { connection, stream: queue.to_owned(), name, received: Vec::new() })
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

pub struct GroupMember {
    connection: MultiplexedConnection,
    stream: String,
    name: u64,
    received: Vec<String>,
}

impl Consumer for GroupMember {
    async fn receive(&mut self) -> Result<Vec<Bytes>> {
        let mut read = cmd("XREADGROUP");
        read.arg("GROUP").arg(SUBSCRIPTION).arg(self.name);
        read.arg("COUNT").arg(BATCH_MAX).arg("BLOCK").arg(0);
        read.arg("STREAMS").arg(&self.stream).arg(">");
        let ((_stream, entries),): (((), Vec<Entry>),) =
            read.query_async(&mut self.connection).await?;
        let mut payloads = Vec::with_capacity(entries.len());
        for (id, (_field, payload)) in entries {
            self.received.push(id);
            payloads.push(Bytes::from(payload));
        }
        Ok(payloads)
    }

    async fn ack(&mut self) -> Result<()> {
        let mut ack = cmd("XACK");
        ack.arg(&self.stream).arg(SUBSCRIPTION).arg(&self.received);
        self.received.clear();
        Ok(ack.exec_async(&mut self.connection).await?)
    }
}
