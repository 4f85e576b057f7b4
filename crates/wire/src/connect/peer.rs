//! Opens connections between brokers. A refused connection is reported separately, because the
//! failure detector takes it to mean that the peer's process has exited.

use super::{Authorization, Cause, Channel, ConnectError, Connector};
use std::error::Error;
use std::io;
use tonic::service::interceptor::InterceptedService;
use tonic::transport;

/// A failed attempt to connect to another broker.
#[derive(Debug)]
pub struct PeerConnectError {
    /// The error as [`Connector::connect`] reports it.
    pub error: ConnectError,
    /// Whether the host refused the TCP connection, which means that no process listens there.
    pub is_refused: bool,
}

impl Connector {
    /// Connects as [`connect`](Self::connect) does, and reports a refused connection separately.
    ///
    /// # Errors
    /// See [`PeerConnectError`].
    pub async fn connect_to_peer(&self, url: &str) -> Result<Channel, PeerConnectError> {
        self.connect_to_peer_by(url, super::dial).await
    }

    /// Connects to another broker as [`connect_to_peer`](Self::connect_to_peer) does, but opens the
    /// connection with the function `connect`.
    ///
    /// # Errors
    /// See [`PeerConnectError`].
    pub async fn connect_to_peer_by<F>(
        &self,
        url: &str,
        connect: impl FnOnce(transport::Endpoint) -> F,
    ) -> Result<Channel, PeerConnectError>
    where
        F: Future<Output = Result<transport::Channel, transport::Error>>,
    {
        let endpoint =
            self.endpoint(url).map_err(|error| PeerConnectError { error, is_refused: false })?;
        let channel = connect(endpoint).await.map_err(|error| PeerConnectError {
            error: Cause::of(&error).into_error(url),
            is_refused: is_connection_refused(&error),
        })?;
        let token = self.credentials.token.clone();
        let introduction = self.introduction.clone();
        Ok(InterceptedService::new(channel, Authorization { token, introduction }))
    }
}

impl Cause {
    pub(super) fn into_error(self, url: &str) -> ConnectError {
        let url = url.to_owned();
        match self {
            Cause::Untrusted(why) => ConnectError::Untrusted { url, why },
            Cause::Broken(why) => ConnectError::Unreachable { url, why },
        }
    }
}

/// Returns whether `error` or one of its sources is a refused TCP connection.
pub fn is_connection_refused(error: &(dyn Error + 'static)) -> bool {
    std::iter::successors(Some(error), |&error| error.source())
        .filter_map(|error| error.downcast_ref::<io::Error>())
        .any(|error| error.kind() == io::ErrorKind::ConnectionRefused)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peer::{ReportRequest, peer_client::PeerClient};

    #[tokio::test]
    async fn a_closed_port_counts_as_refused_at_connect_and_at_reconnect() {
        // Bound but not listening, so that no other test can take the port.
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let url = socket.local_addr().unwrap().to_string();
        let connector = Connector::default();
        assert!(connector.connect_to_peer(&url).await.err().unwrap().is_refused);

        let channel = connector.endpoint(&url).unwrap().connect_lazy();
        let status = PeerClient::new(channel).load(ReportRequest::default()).await.unwrap_err();
        assert!(is_connection_refused(&status), "{status:?}");
    }

    #[test]
    fn error_text_alone_does_not_indicate_a_refused_connection() {
        assert!(!is_connection_refused(&tonic::Status::unavailable("the request was refused")));
    }
}
