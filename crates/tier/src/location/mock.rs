//! A minimal HTTP server on loopback for tests of the S3 client.

use super::{RemoteStore, StorageLocation};
use parking_lot::Mutex;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;

pub(crate) struct Request {
    /// The request line and the headers, in lower case.
    pub head: String,
    pub body: Vec<u8>,
}

pub(crate) struct MockServer {
    pub endpoint: String,
    pub requests: Arc<Mutex<Vec<Request>>>,
}

/// Formats a response that announces `len` bytes of body, whatever the length of `body`.
pub(crate) fn response(status: u16, headers: &str, len: usize, body: &str) -> String {
    format!(
        "HTTP/1.1 {status} X\r\nconnection: close\r\netag: \"1\"\r\n\
         last-modified: Thu, 01 Jan 2026 00:00:00 GMT\r\n\
         {headers}content-length: {len}\r\n\r\n{body}"
    )
}

fn read_request(stream: &TcpStream) -> Option<Request> {
    let mut reader = BufReader::new(stream);
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        reader.read_line(&mut head).ok().filter(|len| *len > 0)?;
    }
    let head = head.to_lowercase();
    let len = head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
    let mut body = vec![0; len.unwrap_or(0)];
    reader.read_exact(&mut body).ok()?;
    Some(Request { head, body })
}

impl MockServer {
    pub(crate) fn start(respond: impl Fn(&Request) -> String + Send + 'static) -> MockServer {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let endpoint = format!("http://{}", listener.local_addr().unwrap());
        let requests = Arc::new(Mutex::new(Vec::new()));
        let received = Arc::clone(&requests);
        std::thread::spawn(move || {
            for mut stream in listener.incoming().flatten() {
                let Some(request) = read_request(&stream) else { continue };
                let response = respond(&request);
                received.lock().push(request);
                let _ = stream.write_all(response.as_bytes());
            }
        });
        MockServer { endpoint, requests }
    }

    pub(crate) fn location(&self) -> StorageLocation {
        let options = [("endpoint", &*self.endpoint), ("access_key", "given"), ("secret_key", "s")];
        let options = options.map(|(name, value)| (name.to_owned(), value.to_owned()));
        StorageLocation::parse("s3://bucket", options.into()).unwrap()
    }

    pub(crate) fn store(&self) -> RemoteStore {
        self.location().open().unwrap()
    }
}
