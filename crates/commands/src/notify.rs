//! Sends systemd `Type=notify` status datagrams. Does nothing without `NOTIFY_SOCKET`; a failed
//! send is only logged.

use std::os::unix::net::{SocketAddr, UnixDatagram};

const SOCKET_VARIABLE: &str = "NOTIFY_SOCKET";

/// Notifies systemd that the broker is serving.
pub fn ready() {
    notify_systemd("READY=1");
}

/// Extends systemd's startup timeout by ten minutes.
pub fn extend_start_timeout() {
    notify_systemd("EXTEND_TIMEOUT_USEC=600000000");
}

/// Notifies systemd that shutdown has begun.
pub fn stopping() {
    notify_systemd("STOPPING=1");
}

fn notify_systemd(state: &str) {
    let Some(socket) = std::env::var_os(SOCKET_VARIABLE).filter(|name| !name.is_empty()) else {
        return;
    };
    if let Err(error) = send(&socket.to_string_lossy(), state) {
        tracing::warn!(%error, state, "failed to notify systemd");
    }
}

fn send(socket: &str, state: &str) -> std::io::Result<()> {
    let address = match socket.strip_prefix('@') {
        // A leading `@` selects Linux's abstract socket namespace.
        Some(name) => abstract_address(name)?,
        None => SocketAddr::from_pathname(socket)?,
    };
    UnixDatagram::unbound()?.send_to_addr(state.as_bytes(), &address).map(drop)
}

#[cfg(target_os = "linux")]
fn abstract_address(name: &str) -> std::io::Result<SocketAddr> {
    use std::os::linux::net::SocketAddrExt;
    SocketAddr::from_abstract_name(name)
}

#[cfg(not(target_os = "linux"))]
fn abstract_address(_: &str) -> std::io::Result<SocketAddr> {
    Err(std::io::ErrorKind::Unsupported.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn datagram_reaches_the_socket() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("notify");
        let manager = UnixDatagram::bind(&path).expect("bound");
        send(path.to_str().expect("a plain path"), "READY=1").expect("sent");
        let mut buffer = [0; 16];
        let len = manager.recv(&mut buffer).expect("received");
        assert_eq!(&buffer[..len], b"READY=1");
        drop(manager);
        assert!(
            send(path.to_str().expect("a plain path"), "READY=1").is_err(),
            "the socket is closed"
        );
    }
}
