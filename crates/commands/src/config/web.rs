//! Validates the sections `http` and `sqs`.

use super::layer::{HttpLayer, SqsLayer};
use super::resolve::{ConfigValidator, defaulted};
use crate::failure::Failure;
use danube_broker::{ApiMode, PushHost, WebOptions, parse_origin};
use danube_core::{NamespaceName, choice};

pub fn resolve(
    check: &ConfigValidator<'_>,
    http: HttpLayer,
    sqs: SqsLayer,
) -> Result<WebOptions, Failure> {
    let invalid =
        |key: &str, why: String| Failure::usage(format!("{}: {key}: {why}", check.source(key)));
    let mode = defaulted(http.api);
    let api = match choice::boolean(&mode) {
        Some(true) => ApiMode::On,
        Some(false) => ApiMode::Off,
        None if choice::matches(&mode, "auto") => ApiMode::Auto,
        None => {
            return Err(check.refuse(
                "http.api",
                mode.escape_debug(),
                "is not `on`, `off` or `auto`",
            ));
        }
    };
    let mut allowed_origins = defaulted(http.allowed_origins);
    for origin in &mut allowed_origins {
        *origin = parse_origin(origin).map_err(|why| invalid("http.allowed_origins", why))?;
    }
    let push_hosts = defaulted(http.push_hosts);
    for host in &push_hosts {
        PushHost::parse(host).map_err(|why| invalid("http.push_hosts", why))?;
    }
    let sqs_namespace = defaulted(sqs.namespace);
    NamespaceName::parse(&sqs_namespace)
        .map_err(|fault| invalid("sqs.namespace", fault.message))?;
    Ok(WebOptions { api, allowed_origins, push_hosts, sqs_namespace })
}
