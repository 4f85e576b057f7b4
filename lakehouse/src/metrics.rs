//! Prometheus metrics by table, served at `/metrics`.

use axum::http::header::CONTENT_TYPE;
use prometheus_client::metrics::{counter::Counter, family::Family, gauge::Gauge};
use prometheus_client::registry::Registry;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

const OPEN_METRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

macro_rules! metrics {
    ($($name:ident: $kind:ty = $help:literal,)+) => {
        pub struct Metrics {
            registry: Registry,
            $($name: Family<[(&'static str, String); 1], $kind>,)+
        }

        pub struct TableMetrics {
            $(#[doc = $help] pub $name: $kind,)+
        }

        impl Metrics {
            pub fn new() -> Metrics {
                let registry = Registry::with_prefix("danube_lakehouse");
                let mut all = Metrics { registry, $($name: Family::default(),)+ };
                $(all.registry.register(stringify!($name), $help, all.$name.clone());)+
                all
            }

            pub fn of_table(&self, table: String) -> TableMetrics {
                let labels = [("table", table)];
                TableMetrics { $($name: self.$name.get_or_create(&labels).clone(),)+ }
            }
        }
    };
}

metrics! {
    lag: Gauge = "Offsets that the broker has and the table lacks",
    rows: Counter = "Rows committed",
    error_rows: Counter = "Rows committed with an error instead of typed values",
    commits: Counter = "Appends committed",
    conflicts: Counter = "Times that another writer made the export resume from the table",
    errors: Counter = "Failures of the broker, the catalog or the store, and refusals",
    removed_offsets: Counter = "Offsets that were removed from the broker before their export",
    buffered_bytes: Gauge = "Size of the Parquet files in memory",
    manifests: Gauge = "Manifests of the table after the last commit",
}

impl Metrics {
    pub async fn serve(self: Arc<Metrics>, address: SocketAddr) -> io::Result<()> {
        let listener = tokio::net::TcpListener::bind(address).await.map_err(|error| {
            io::Error::other(format!("metrics_addr: cannot listen on {address}: {error}"))
        })?;
        let address = listener.local_addr()?;
        tracing::info!("metrics are at http://{address}/metrics");
        let page = axum::routing::get(move || {
            let mut text = String::new();
            prometheus_client::encoding::text::encode(&mut text, &self.registry)
                .expect("writing to a string cannot fail");
            std::future::ready(([(CONTENT_TYPE, OPEN_METRICS)], text))
        });
        let router = axum::Router::new().route("/metrics", page);
        tokio::spawn(axum::serve(listener, router).into_future());
        Ok(())
    }
}
