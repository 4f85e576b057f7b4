//! `danube health`: queries `/readyz`, for readiness probes that have no HTTP client.

use crate::failure::Failure;
use crate::output;
use danube_ops::flags::{self, Unit};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// Maximum number of bytes read from the HTTP response.
const RESPONSE_LEN_MAX: usize = 4_096;

/// Check whether a broker is ready; exits with 0 if it is
#[derive(Debug, clap::Args)]
pub struct Arguments {
    /// The broker's HTTP address
    #[arg(
        long,
        value_name = "ADDR:PORT",
        env = "DANUBE_HTTP_ADDR",
        default_value = "127.0.0.1:8080"
    )]
    http_addr: String,
    /// Response timeout in milliseconds
    #[arg(
        long,
        value_name = "MS",
        default_value_t = 2_000,
        value_parser = flags::quantity(Unit::Milliseconds, clap::value_parser!(u64))
    )]
    timeout_ms: u64,
}

/// Probes the broker once. Fails if it is not ready or does not respond within the timeout.
pub(crate) async fn run(arguments: Arguments) -> Result<(), Failure> {
    let Arguments { http_addr, timeout_ms } = arguments;
    // Reach a wildcard listener through loopback.
    let address = http_addr.replace("0.0.0.0:", "127.0.0.1:").replace("[::]:", "[::1]:");
    let result =
        tokio::time::timeout(Duration::from_millis(timeout_ms), get_readyz(&address)).await;
    let why = match result {
        Ok(Ok(response)) => return check_response(&address, &response),
        Ok(Err(error)) => error.to_string(),
        Err(_) => format!("no response within {timeout_ms} ms"),
    };
    Err(Failure::unreachable(format!("cannot reach a broker at {address}: {why}"))
        .help("check that the broker is running and that this is its --http-addr"))
}

async fn get_readyz(address: &str) -> std::io::Result<String> {
    let mut stream = TcpStream::connect(address).await?;
    // A loopback listener rejects unknown `Host` names, so send the IP address.
    let host = stream.peer_addr()?;
    let request = format!("GET /readyz HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await?;
    let mut response = Vec::new();
    // Ignore read errors: the bytes received so far show whether this is a broker.
    let _ = stream.take(RESPONSE_LEN_MAX as u64).read_to_end(&mut response).await;
    Ok(String::from_utf8_lossy(&response).into_owned())
}

/// Converts the HTTP response to the command's result.
fn check_response(address: &str, response: &str) -> Result<(), Failure> {
    let status = response.strip_prefix("HTTP/1.1 ").and_then(|rest| rest.split(' ').next());
    let body = response.rsplit("\r\n\r\n").next().unwrap_or("").trim();
    match status {
        // The body is `ready`, followed by the cluster's problems, if any.
        Some("200") => output::line(body),
        Some("503") => {
            Err(Failure::refused(format!("the broker at {address} is not ready: {body}")))
        }
        _ => Err(Failure::refused(format!("the server at {address} is not a Danube broker"))
            .help("give the address of --http-addr, not of --broker-addr or --admin-addr")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn responses_are_classified() {
        assert!(
            check_response("a:1", "HTTP/1.1 200 OK\r\ncontent-length: 6\r\n\r\nready\n").is_ok()
        );
        let stopping = check_response("a:1", "HTTP/1.1 503 Service Unavailable\r\n\r\nstopping\n");
        assert!(stopping.expect_err("not ready").message.ends_with("not ready: stopping"));
        for response in ["", "HTTP/1.1 404 Not Found\r\n\r\n", "\0\0\u{4}\0"] {
            assert!(
                check_response("a:1", response)
                    .expect_err("not a broker")
                    .message
                    .contains("not a Danube broker")
            );
        }
    }
}
