//! `danube tier ls`: lists the log generations in an object store.

use super::ObjectStoreArguments;
use crate::failure::Failure;
use crate::output::{self, Format};
use danube_ops::flags;
use danube_ops::view::{Table, time};
use danube_tier::{Retries, StorageInventory, take_inventory};
use serde_json::{Value, json};

#[derive(Debug, clap::Args)]
pub(super) struct Ls {
    #[command(flatten)]
    at: ObjectStoreArguments,
    /// How to print the listing
    #[arg(
        short,
        long,
        value_parser = flags::variant::<Format>(),
        value_name = "FORMAT",
        default_value = "text"
    )]
    output: Format,
}

impl Ls {
    pub(super) async fn run(self) -> Result<(), Failure> {
        if let Some(backups) = self.at.backups().await? {
            return super::backups::list(&backups, self.output).await;
        }
        let location = self.at.location()?;
        let store = location
            .open_with(Retries::Long)
            .map_err(|error| Failure::refused(error.to_string()))?;
        let inventory = take_inventory(&store)
            .await
            .map_err(|error| Failure::refused(format!("cannot list {location}: {error}")))?;
        // A cluster has no log at its root. List the per-broker prefixes, so that the data does not
        // look lost.
        let prefixes = danube_tier::prefixes(&store).await.unwrap_or_default();
        let names = prefixes.iter().filter(|name| name.starts_with("broker-"));
        let brokers: Vec<String> = names.clone().map(|name| format!("{location}/{name}")).collect();
        let mut document = document(&inventory);
        let mut text = text(&inventory);
        if !brokers.is_empty() {
            let has_root_log =
                !inventory.generations.is_empty() && !danube_tier::is_retired(&store).await;
            text = if has_root_log { text + "\n" } else { String::new() };
            text += "each broker of the cluster has its own log under this prefix:";
            for name in names {
                let is_retired = self.is_retired(name).await;
                let remark = if is_retired { " (removed)" } else { "" };
                text += &format!("\n{location}/{name}{remark}");
            }
            document["brokers"] = json!(brokers);
        }
        output::print(self.output, &document, &text)
    }

    /// Returns whether the log below `prefix` is known to be that of a removed broker.
    async fn is_retired(&self, prefix: &str) -> bool {
        let url = format!("{}/{prefix}", self.at.url.trim_end_matches('/'));
        match super::location(&url, &self.at.options).map(|log| log.open()) {
            Ok(Ok(store)) => danube_tier::is_retired(&store).await,
            _ => false,
        }
    }
}

fn document(inventory: &StorageInventory) -> Value {
    let logs = inventory.generations.iter().map(|log| {
        json!({
            "log": log.generation,
            "host": log.host,
            "begun_at": log.begun_at,
            "objects": log.objects.count,
            "bytes": log.objects.bytes, "ended": log.is_fenced,
        })
    });
    json!({
        "logs": logs.collect::<Vec<_>>(),
        "files": inventory.files.count, "file_bytes": inventory.files.bytes,
        "states": inventory.checkpoints.count, "restorable_since": inventory.restorable_since,
    })
}

fn text(inventory: &StorageInventory) -> String {
    if inventory.generations.is_empty() {
        return "there is no log".to_owned();
    }
    let mut table = Table::new(&["LOG", "BEGUN", "BY", "OBJECTS", "BYTES", "ENDED"]);
    for log in &inventory.generations {
        table.row([
            log.generation.to_string(),
            time(log.begun_at),
            log.host.clone(),
            log.objects.count.to_string(),
            log.objects.bytes.to_string(),
            if log.is_fenced { "yes" } else { "no" }.to_owned(),
        ]);
    }
    let older = format!(
        "{} files of older messages, {} bytes",
        inventory.files.count, inventory.files.bytes
    );
    let since = match inventory.restorable_since {
        Some(at) => format!("a restore starts from the checkpoint of {}", time(at)),
        None => "nothing can be restored yet".to_owned(),
    };
    format!("{}\n{older}; {since}", table.render())
}
