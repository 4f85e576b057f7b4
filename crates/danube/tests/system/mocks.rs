//! Loopback mocks of S3 and Valkey. They implement enough to pass the broker's connection check,
//! and record the credentials that they receive.

use axum::Router;
use axum::body::Bytes;
use axum::extract::State;
use axum::http::{HeaderMap, Method, StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};

/// The only bucket that works. A request for another one is refused with an echo of its headers, as
/// S3 does for a wrong signature.
pub const BUCKET: &str = "logs";

#[derive(Default)]
struct Shared {
    objects: BTreeMap<String, Bytes>,
    received: String,
}

type SharedState = Arc<Mutex<Shared>>;

/// The S3 and Valkey mock servers. They stop with the test's Tokio runtime.
pub struct Mocks {
    pub s3: SocketAddr,
    pub valkey: SocketAddr,
    state: SharedState,
}

impl Mocks {
    pub async fn start() -> Mocks {
        let bind = async || TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let s3 = bind().await;
        let valkey = bind().await;
        let address = |listener: &TcpListener| listener.local_addr().expect("it is bound");
        let mocks = Mocks { s3: address(&s3), valkey: address(&valkey), state: Arc::default() };
        let router = Router::new().fallback(serve_s3).with_state(Arc::clone(&mocks.state));
        let router = router.layer(axum::extract::DefaultBodyLimit::disable());
        tokio::spawn(async move { axum::serve(s3, router).await });
        let state = Arc::clone(&mocks.state);
        tokio::spawn(async move {
            while let Ok((stream, _)) = valkey.accept().await {
                tokio::spawn(serve_valkey(stream, Arc::clone(&state)));
            }
        });
        mocks
    }

    /// Returns the credentials that both servers have received.
    pub fn received(&self) -> String {
        self.state.lock().expect("not poisoned").received.clone()
    }
}

async fn serve_s3(
    State(state): State<SharedState>,
    method: Method,
    uri: Uri,
    headers: HeaderMap,
    body: Bytes,
) -> Response {
    const METADATA: [(&str, &str); 2] =
        [("etag", "\"1\""), ("last-modified", "Thu, 01 Jan 2026 00:00:00 GMT")];
    let header = |name| headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default();
    let credentials = format!("{} {}", header("authorization"), header("x-amz-security-token"));
    let Shared { objects, received } = &mut *state.lock().expect("not poisoned");
    *received += &credentials;
    let Some(key) = uri.path().strip_prefix(&format!("/{BUCKET}")) else {
        return (StatusCode::FORBIDDEN, format!("<Error>{credentials}</Error>")).into_response();
    };
    let key = key.trim_start_matches('/');
    match (method, objects.get(key).cloned()) {
        (Method::PUT, Some(_)) if header("if-none-match") == "*" => {
            StatusCode::PRECONDITION_FAILED.into_response()
        }
        (Method::PUT, _) => {
            objects.insert(key.to_owned(), body);
            METADATA.into_response()
        }
        (Method::POST, _) if key.is_empty() => {
            let body = String::from_utf8_lossy(&body);
            let keys = body.split("<Key>").filter_map(|part| Some(part.split_once("</Key>")?.0));
            let deleted = keys.map(|key| {
                objects.remove(key);
                format!("<Deleted><Key>{key}</Key></Deleted>")
            });
            format!("<DeleteResult>{}</DeleteResult>", deleted.collect::<String>()).into_response()
        }
        (Method::GET, _) if key.is_empty() => {
            let mut query = uri.query().unwrap_or_default().split('&');
            let prefix = query.find_map(|pair| pair.strip_prefix("prefix=")).unwrap_or_default();
            let prefix = prefix.replace("%2F", "/");
            let found = objects.iter().filter(|(key, _)| key.starts_with(&prefix));
            let found = found.map(|(key, content)| {
                format!(
                    "<Contents><Key>{key}</Key><Size>{}</Size>\
                     <LastModified>2026-01-01T00:00:00Z</LastModified></Contents>",
                    content.len()
                )
            });
            let found: String = found.collect();
            format!("<ListBucketResult>{found}</ListBucketResult>").into_response()
        }
        (Method::GET | Method::HEAD, Some(content)) => {
            let range =
                header("range").strip_prefix("bytes=").and_then(|bounds| bounds.split_once('-'));
            match range.map(|(first, last)| (first.parse::<usize>(), last.parse::<usize>())) {
                Some((Ok(first), Ok(last))) if last < content.len() => {
                    let range =
                        [("content-range", format!("bytes {first}-{last}/{}", content.len()))];
                    let part = content.slice(first..=last);
                    (StatusCode::PARTIAL_CONTENT, METADATA, range, part).into_response()
                }
                _ => (METADATA, content).into_response(),
            }
        }
        _ => StatusCode::NOT_FOUND.into_response(),
    }
}

/// Accepts the Valkey commands of the broker's connection check and rejects every write.
async fn serve_valkey(stream: TcpStream, state: SharedState) -> Option<()> {
    async fn length(stream: &mut BufReader<TcpStream>) -> Option<usize> {
        let mut line = String::new();
        stream.read_line(&mut line).await.ok()?;
        line.get(1..)?.trim_end().parse().ok()
    }
    let mut stream = BufReader::new(stream);
    loop {
        let mut words = Vec::new();
        for _ in 0..length(&mut stream).await? {
            let mut word = vec![0; length(&mut stream).await? + "\r\n".len()];
            stream.read_exact(&mut word).await.ok()?;
            words.push(String::from_utf8_lossy(&word).trim_end().to_owned());
        }
        let response = match words.first()?.as_str() {
            "AUTH" => {
                state.lock().expect("not poisoned").received += &words.join(" ");
                "+OK\r\n"
            }
            "ROLE" => "*1\r\n$6\r\nmaster\r\n",
            "WAIT" => ":0\r\n",
            _ if words.iter().any(|word| word.starts_with("danube:{trial}:")) => "$-1\r\n",
            _ => "-ERR not supported\r\n",
        };
        stream.write_all(response.as_bytes()).await.ok()?;
    }
}
