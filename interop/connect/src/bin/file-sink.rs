//! An idempotent sink connector: it stores each line in a file that is named after its position.

use async_trait::async_trait;
use danube_connect_core::{
    ConnectorConfig, ConnectorResult, ConsumerConfig, SinkConnector, SinkRecord, SinkRuntime,
    SubscriptionType,
};
use danube_connect_interop::{Config, Line, file_error, process, read_file, write_file};
use std::process::ExitCode;

struct FileSink(Config);

#[async_trait]
impl SinkConnector for FileSink {
    async fn initialize(&mut self, _: ConnectorConfig) -> ConnectorResult<()> {
        self.0.output.read_dir().map_err(|error| file_error(&self.0.output, error))?;
        Ok(())
    }

    async fn consumer_configs(&self) -> ConnectorResult<Vec<ConsumerConfig>> {
        let Config { framework, topic, .. } = &self.0;
        let schema = framework.schemas.iter().find(|schema| schema.topic == *topic);
        Ok(vec![ConsumerConfig {
            topic: topic.clone(),
            consumer_name: format!("{}-sink", framework.connector_name),
            subscription: framework.connector_name.clone(),
            subscription_type: SubscriptionType::Shared,
            expected_schema_subject: schema.map(|schema| schema.subject.clone()),
        }])
    }

    /// The framework acknowledges the records after this has returned.
    async fn process_batch(&mut self, records: Vec<SinkRecord>) -> ConnectorResult<()> {
        for record in records {
            let Line { position, text } = record.as_type()?;
            let path = self.0.output.join(format!("{position:020}"));
            let content = text + "\n";
            if let Some(stored) = read_file(&path)? {
                if stored != content {
                    return Err(file_error(&path, "another line has this position").into());
                }
                tracing::info!(position, "duplicate");
            }
            // A duplicate is written too, because a crash may have come before the first sync.
            write_file(&path, &content)?;
        }
        Ok(())
    }
}

fn main() -> ExitCode {
    process::main(async |config: Config| {
        let framework = config.framework.clone();
        SinkRuntime::new(FileSink(config), framework).await?.run().await
    })
}
