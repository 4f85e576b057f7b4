//! Exports the broker's spans with OTLP over gRPC.
//!
//! Export is enabled by `--otlp-endpoint` or the standard OpenTelemetry variables, which also set
//! TLS, headers, timeouts and the service name. A platform may set them for every program, so an
//! unsupported value only disables tracing. A slow or missing collector loses spans, never
//! messages.

use crate::failure::Failure;
use opentelemetry::KeyValue;
use opentelemetry::global::BoxedTracer;
use opentelemetry::trace::TracerProvider;
use opentelemetry_otlp::{SpanExporter, WithExportConfig, WithTonicConfig};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::trace::SdkTracerProvider;
use std::sync::Arc;
use tonic::transport::{Certificate, ClientTlsConfig, Identity, Uri};

/// OpenTelemetry variables that can set the service name.
const NAME_VARIABLES: [&str; 2] = ["OTEL_SERVICE_NAME", "OTEL_RESOURCE_ATTRIBUTES"];

/// The span exporter; holds `None` when tracing is off.
#[derive(Debug)]
pub struct Traces(Option<SdkTracerProvider>);

/// Reads a variable; an empty one counts as unset.
fn variable(name: &str) -> Option<String> {
    let value = std::env::var(name).ok()?;
    Some(value.trim().to_owned()).filter(|value| !value.is_empty())
}

/// Reads an exporter option. The variable for traces wins over the one for all signals.
fn otlp_option(option: &str) -> Option<String> {
    variable(&format!("OTEL_EXPORTER_OTLP_TRACES_{option}"))
        .or_else(|| variable(&format!("OTEL_EXPORTER_OTLP_{option}")))
}

fn is_true(value: Option<String>) -> bool {
    value.is_some_and(|value| value.eq_ignore_ascii_case("true"))
}

/// Builds the exporter; `None` if traces are off. `configured` is the value of `--otlp-endpoint`.
fn exporter(configured: Option<&str>) -> Result<Option<SpanExporter>, String> {
    let exporters = variable("OTEL_TRACES_EXPORTER").unwrap_or("otlp".into()).to_ascii_lowercase();
    if is_true(variable("OTEL_SDK_DISABLED")) || exporters == "none" {
        return Ok(None);
    }
    let endpoint = match (configured, otlp_option("ENDPOINT")) {
        (Some(endpoint), _) => endpoint.to_owned(),
        (None, None) => return Ok(None),
        (None, Some(endpoint)) => {
            if !exporters.split(',').any(|name| name.trim() == "otlp") {
                return Err(format!(
                    "OTEL_TRACES_EXPORTER is {exporters:?}; only otlp is supported"
                ));
            }
            if let Some(other) =
                otlp_option("PROTOCOL").filter(|name| !name.eq_ignore_ascii_case("grpc"))
            {
                return Err(format!("the OTLP protocol is {other:?}; only grpc is supported"));
            }
            if endpoint.contains("://") {
                endpoint
            } else if is_true(otlp_option("INSECURE")) {
                format!("http://{endpoint}")
            } else {
                format!("https://{endpoint}")
            }
        }
    };
    // The endpoint is not quoted: it may contain a password.
    let uri: Uri =
        endpoint.parse().map_err(|error| format!("the endpoint is not a URL: {error}"))?;
    let builder = SpanExporter::builder().with_tonic().with_endpoint(endpoint);
    let builder = match uri.scheme_str() {
        Some("http") => builder,
        Some("https") => builder.with_tls_config(tls_config()?),
        _ => return Err("the endpoint must begin with http:// or https://".to_owned()),
    };
    builder.build().map(Some).map_err(|error| error.to_string())
}

/// Reads the TLS options. The exporter reads none of them itself, and by default trusts no CA.
fn tls_config() -> Result<ClientTlsConfig, String> {
    let file = |option| {
        let read =
            |path| std::fs::read(&path).map_err(|error| format!("cannot read {path}: {error}"));
        otlp_option(option).map(read).transpose()
    };
    let config = match file("CERTIFICATE")? {
        Some(ca) => ClientTlsConfig::new().ca_certificate(Certificate::from_pem(ca)),
        None => ClientTlsConfig::new().with_native_roots(),
    };
    match (file("CLIENT_CERTIFICATE")?, file("CLIENT_KEY")?) {
        (Some(certificate), Some(key)) => Ok(config.identity(Identity::from_pem(certificate, key))),
        (None, None) => Ok(config),
        _ => Err(
            "set both OTEL_EXPORTER_OTLP_CLIENT_CERTIFICATE and OTEL_EXPORTER_OTLP_CLIENT_KEY, or \
             neither"
                .to_owned(),
        ),
    }
}

impl Traces {
    /// Starts the exporter, if `endpoint` or the environment names one. Call it on the runtime.
    ///
    /// # Errors
    /// [`Exit::Usage`](crate::failure::Exit::Usage) when `endpoint` is not a URL.
    pub fn start(endpoint: Option<&str>) -> Result<Traces, Failure> {
        if let Some(Err(error)) = endpoint.map(str::parse::<Uri>) {
            return Err(Failure::usage(format!("--otlp-endpoint is not a URL: {error}"))
                .help("give the gRPC address of a collector, such as `http://localhost:4317`"));
        }
        let exporter = exporter(endpoint).unwrap_or_else(|reason| {
            tracing::warn!(reason, "cannot export traces; the broker runs without them");
            None
        });
        let Some(exporter) = exporter else { return Ok(Traces(None)) };
        let resource = Resource::builder()
            .with_attribute(KeyValue::new("service.version", env!("CARGO_PKG_VERSION")));
        let is_named = variable(NAME_VARIABLES[0]).is_some()
            || std::env::var(NAME_VARIABLES[1]).is_ok_and(|text| text.contains("service.name="));
        let resource = if is_named { resource } else { resource.with_service_name("danube") };
        let provider = SdkTracerProvider::builder()
            .with_batch_exporter(exporter)
            .with_resource(resource.build())
            .build();
        Ok(Traces(Some(provider)))
    }

    /// Returns the tracer, or `None` when tracing is off.
    pub fn tracer(&self) -> Option<Arc<BoxedTracer>> {
        let tracer = self.0.as_ref()?.tracer("danube");
        Some(Arc::new(BoxedTracer::new(Box::new(tracer))))
    }

    /// Flushes pending spans and logs a warning on failure.
    pub async fn finish(self) {
        let Some(provider) = self.0 else { return };
        // `shutdown` blocks on the exporter thread, whose connection needs this runtime.
        let ended = tokio::task::spawn_blocking(move || provider.shutdown()).await;
        if let Ok(Err(error)) = ended {
            tracing::warn!(%error, "failed to flush traces at shutdown");
        }
    }
}
