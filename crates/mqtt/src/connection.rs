//! The async task of one MQTT connection. It handles CONNECT and drives the session state machine.
//! After the disconnect, it publishes the client's will and keeps the session until the session
//! expires.

use crate::backend::Backend;
use crate::clients::{Clients, Registration};
use crate::codec;
use crate::credentials::authenticate;
use crate::framing::Framed;
use crate::ingest::{Ingest, Publisher};
use crate::mailbox::Sender;
use crate::options::MqttOptions;
use crate::packet::{Capabilities, Connect, Reason, Refusal, Reply};
use crate::session::{Effect, Ended, Session, Submission};
use crate::store::Store;
use crate::warnings::Warning;
use danube_broker_access::AccessControl;
use danube_broker_access::connections::AcceptedConnection;
use danube_broker_access::guard::StreamAuthorization;
use danube_broker_access::shares::{Account, Holder, Permit, Resource};
use danube_broker_telemetry::Clock;
use danube_broker_telemetry::metrics::MqttClose;
use danube_core::Fault;
use danube_wire::limit::MESSAGE_LEN_MAX;
use futures::FutureExt;
use futures::future::BoxFuture;
use std::future::{pending, poll_fn};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::time::{Instant, Sleep, sleep, timeout, timeout_at};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tonic::transport::server::Connected;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum length of a CONNECT packet, in bytes. It is enough for the longest will payload.
const CONNECT_LEN_MAX: usize = 96 << 10;

/// The state that all connections of one MQTT listener share.
pub(crate) struct Shared {
    pub(crate) ingest: Ingest,
    pub(crate) clients: Arc<Clients>,
    pub(crate) tasks: TaskTracker,
    pub(crate) stopping: CancellationToken,
    clock: Clock,
    payload_len_max: usize,
    capabilities: Capabilities,
}

impl Shared {
    pub(crate) fn new(options: &MqttOptions, backend: Backend) -> Result<Shared, Fault> {
        let connections = backend.access.shares().pool(Resource::MqttConnections).clone();
        Ok(Shared {
            clients: Clients::new(
                connections,
                options.max_connections,
                Arc::clone(&backend.metrics),
            ),
            ingest: Ingest::new(Store::new(options, backend)?),
            tasks: TaskTracker::new(),
            stopping: CancellationToken::new(),
            clock: Clock::start(),
            payload_len_max: options.max_payload_size,
            capabilities: Capabilities {
                packet_len_max: codec::announced_len_max(options.max_payload_size) as u32,
                grants_subscriptions: options.grant_subscriptions,
            },
        })
    }

    fn access(&self) -> &Arc<AccessControl> {
        &self.ingest.store.backend.access
    }

    /// Logs a warning about the client of `framed`, unless one of this kind was logged recently.
    fn warn(&self, kind: Warning, framed: &Framed, text: std::fmt::Arguments<'_>) {
        if self.ingest.store.warnings.is_due(kind) {
            let peer = framed.stream.connect_info();
            tracing::warn!(from = %peer.address(), client = peer.client(), "{text}");
        }
    }

    /// Records in the metrics why a connection ended, and closes its socket in the background.
    fn close(&self, framed: Framed, reason: Option<Reason>) {
        let peer = framed.stream.connect_info();
        tracing::debug!(
            from = %peer.address(), client = peer.client(), ?reason, "MQTT connection ended"
        );
        self.ingest.store.stats().count_close(match reason {
            None => MqttClose::Client,
            Some(Reason::TooLarge) => MqttClose::TooLarge,
            Some(Reason::BadPassword | Reason::NotAuthorized) => MqttClose::Denied,
            Some(Reason::QuotaExceeded) => MqttClose::Exhausted,
            Some(Reason::KeepAliveTimeout) => MqttClose::Timeout,
            Some(Reason::TakenOver) => MqttClose::Replaced,
            Some(Reason::ShuttingDown | Reason::Unavailable) => MqttClose::Stopping,
            Some(_) => MqttClose::Protocol,
        });
        self.tasks.spawn(framed.close());
    }
}

/// Serves one connection and its session. The futures before and after `run` are boxed, so that an
/// idle connection does not hold their memory.
pub(crate) async fn serve(stream: AcceptedConnection, shared: Arc<Shared>) {
    let mut framed = Framed::new(stream);
    let mut client = match Box::pin(handshake(&mut framed, &shared)).await {
        Ok(client) => client,
        Err(refusal) => {
            let reason = refusal.as_ref().map(|refusal| refusal.reason);
            if let Some(refusal) = refusal {
                framed.send(&Reply::Refuse(refusal));
            }
            return shared.close(framed, reason);
        }
    };
    client.run(&mut framed, &shared).await;
    Box::pin(client.end(framed, &shared)).await;
}

/// Reads the CONNECT packet and accepts it. Fails with `None` if the client has disconnected.
async fn handshake(framed: &mut Framed, shared: &Shared) -> Result<Box<Client>, Option<Refusal>> {
    let access = shared.access();
    let address = framed.stream.connect_info().address().ip();
    let holder = Holder::unidentified(address, access.security().tokens.is_some());
    let memory = access.shares().pool(Resource::MqttPacketBytes).account(&holder);
    let reading = timeout(CONNECT_TIMEOUT, read_connect(framed, &memory, shared));
    let read = match shared.stopping.run_until_cancelled(reading).await {
        Some(Ok(read)) => read,
        Some(Err(_)) => Err(Some(Reason::KeepAliveTimeout)),
        None => Err(Some(Reason::ShuttingDown)),
    };
    let connect = read.map_err(|reason| reason.map(Refusal::from))?;
    let packet_len_max = connect.packet_len_max;
    let accepted = accept(connect, framed, shared).await;
    accepted.map_err(|refusal| {
        if let Some(explanation) = &refusal.explanation {
            shared.warn(
                Warning::Connection,
                framed,
                format_args!("refused an MQTT connection: {explanation}"),
            );
        }
        Some(refusal.fitted_to(packet_len_max))
    })
}

async fn read_connect(
    framed: &mut Framed,
    memory: &Account,
    shared: &Shared,
) -> Result<Connect, Option<Reason>> {
    loop {
        if let Some(packet) = framed.next_packet(CONNECT_LEN_MAX)? {
            let connect = codec::decode_connect(packet, shared.payload_len_max);
            framed.version = codec::version(packet)?;
            drop(framed.release_packet());
            if let Err(reason) = connect {
                let cause = match reason {
                    Reason::TooLarge => {
                        "its will exceeds mqtt.max_payload_size, or has too many user properties"
                    }
                    Reason::InvalidClientId => {
                        "its client id is too long, or is empty without a clean session"
                    }
                    Reason::BadAuthenticationMethod => {
                        "it names an authentication method; send a token as the password instead"
                    }
                    _ => {
                        "its CONNECT packet is malformed, or has a value that MQTT forbids, such \
                         as a Receive Maximum or Maximum Packet Size of 0"
                    }
                };
                let text = format_args!("refused an MQTT connection: {cause}");
                shared.warn(Warning::BadConnect, framed, text);
            }
            return connect.map_err(Some);
        }
        if !poll_fn(|context| framed.poll_read(context, memory)).await {
            return Err(None);
        }
    }
}

async fn accept(
    connect: Connect,
    framed: &mut Framed,
    shared: &Shared,
) -> Result<Box<Client>, Refusal> {
    let peer = framed.stream.connect_info();
    let access = shared.access();
    let (credentials, rights) = authenticate(access, &peer, connect.password.as_deref())?;
    let claims = rights.as_deref().and_then(StreamAuthorization::token);
    let holder = Holder::admitted(claims, Some(peer.address().ip()));
    let assigned_id =
        connect.client_id.is_empty().then(|| format!("auto{:016x}", peer.connection().0));
    let client_id: Arc<str> = assigned_id.as_deref().unwrap_or(&connect.client_id).into();
    let sender = Sender {
        client_id: Arc::clone(&client_id),
        holder: holder.clone(),
        version: connect.version,
    };
    let mut publisher = shared.ingest.publisher(sender, credentials, rights.clone());
    let mut will_memory = None;
    if let Some(will) = &connect.will {
        if !shared.ingest.allows_will(&mut publisher, &will.publish) {
            return Err(Reason::NotAuthorized.into());
        }
        let bytes = will.publish.memory() as u64;
        let permit = access.shares().try_take(Resource::MqttWillBytes, &holder, bytes);
        will_memory = Some(permit.map_err(Refusal::exhausted)?);
    }
    framed.stream.establish_mqtt(&client_id);
    let key = (peer.principal().into(), client_id);
    let (registration, resumed) = shared.clients.connect(key, holder, !connect.clean_start).await?;
    let capabilities = shared.capabilities;
    framed.send(&Reply::Accept { session_present: resumed.is_some(), assigned_id, capabilities });
    let revoked = rights.map(|rights| {
        let access = Arc::clone(access);
        async move { rights.ended(&access).await }.boxed()
    });
    let unreleased = resumed.unwrap_or_default();
    let session =
        Session::new(connect, unreleased, capabilities.grants_subscriptions, shared.clock.now());
    Ok(Box::new(Client { session, publisher, registration, revoked, will_memory }))
}

/// A client whose CONNECT was accepted.
struct Client {
    session: Session,
    publisher: Publisher,
    registration: Registration,
    /// Completes when the client's token expires, or loses a permission that the connection has
    /// used.
    revoked: Option<BoxFuture<'static, Fault>>,
    will_memory: Option<Permit>,
}

impl Client {
    async fn run(&mut self, framed: &mut Framed, shared: &Shared) {
        let mut timer = pin!(sleep(Duration::MAX));
        loop {
            while let Some(reply) = self.session.next_reply() {
                framed.send(&reply);
            }
            if self.session.is_finished() {
                return;
            }
            if !self.session.is_open() {
                framed.drop_input();
            }
            let reads = self.session.wants_input() && !framed.is_congested();
            let version = framed.version;
            // Read whatever a topic can hold, because a refused message may become a dead letter.
            let len_max = MESSAGE_LEN_MAX as usize;
            let packet = if reads { framed.next_packet(len_max) } else { Ok(None) };
            let Some(packet) = packet.transpose() else {
                poll_fn(|context| self.poll_event(context, framed, reads, timer.as_mut(), shared))
                    .await;
                continue;
            };
            let request =
                packet.and_then(|packet| codec::decode(packet, version, shared.payload_len_max));
            let reserved = framed.release_packet();
            match request.map(|request| self.session.receive(request)) {
                Ok(Some(Effect::Store(submission))) => {
                    self.submit(submission, reserved, framed, shared).await
                }
                Ok(Some(Effect::Send(reply))) => send(&reply, framed, shared),
                Ok(None) => {}
                Err(reason) => {
                    shared.warn(
                        Warning::BadPacket,
                        framed,
                        format_args!(
                            "closing an MQTT connection for an invalid packet: {reason:?}"
                        ),
                    );
                    self.session.close(Some(reason));
                }
            }
        }
    }

    /// Queues a publish for storage. While it waits for memory, it keeps sending the acks of
    /// earlier publishes, and gives up if the client's token ends.
    async fn submit(
        &mut self,
        submission: Submission,
        reserved: Option<Permit>,
        framed: &mut Framed,
        shared: &Shared,
    ) {
        let ticket = submission.ticket;
        let session = &mut self.session;
        let revoked = &mut self.revoked;
        let submitted =
            shared.ingest.submit(&mut self.publisher, submission, reserved, |context, mailbox| {
                while let Poll::Ready(outcomes) = mailbox.poll_take(context) {
                    outcomes
                        .into_iter()
                        .for_each(|(ticket, outcome)| session.complete(ticket, outcome));
                }
                while let Some(reply) = session.next_reply() {
                    framed.send(&reply);
                }
                let _ = framed.poll_flush(context);
                // Once `revoked` completes, the publish fails and closes the session, so the
                // completed future is not polled again.
                revoked.as_mut().map_or(Poll::Pending, |revoked| revoked.poll_unpin(context))
            });
        if let Some(outcome) = submitted.await {
            self.session.complete(ticket, outcome);
        }
    }

    /// Flushes replies, and passes the next event to the session. It polls for input before
    /// interrupts and timeouts, so that a takeover or a pause of this process does not discard what
    /// a client has already sent.
    fn poll_event(
        &mut self,
        context: &mut Context<'_>,
        framed: &mut Framed,
        reads: bool,
        timer: Pin<&mut Sleep>,
        shared: &Shared,
    ) -> Poll<()> {
        let was_congested = framed.is_congested();
        let _ = framed.poll_flush(context);
        if was_congested && !framed.is_congested() {
            return Poll::Ready(());
        }
        if let Poll::Ready(outcomes) = self.publisher.mailbox.poll_take(context) {
            outcomes
                .into_iter()
                .for_each(|(ticket, outcome)| self.session.complete(ticket, outcome));
        } else if !self.session.is_open() {
            return Poll::Pending;
        } else if self
            .revoked
            .as_mut()
            .is_some_and(|revoked| revoked.poll_unpin(context).is_ready())
        {
            self.session.close(Some(Reason::NotAuthorized));
        } else if reads
            && let Poll::Ready(has_read) = framed.poll_read(context, &self.publisher.memory)
        {
            if has_read {
                self.session.on_input(shared.clock.now())
            } else {
                self.session.close(None)
            }
        } else if let Poll::Ready(reason) = self.registration.poll_interrupt(context) {
            self.session.close(Some(reason));
        } else {
            let keep_alive = self.session.deadline().map(|tick| shared.clock.instant(tick));
            let Some(deadline) = framed.deadline(keep_alive) else { return Poll::Pending };
            ready!(poll_deadline(context, timer, deadline));
            self.session.close(Some(Reason::KeepAliveTimeout));
        }
        Poll::Ready(())
    }

    /// Closes the connection and publishes the client's will if it is due. Keeps the session until
    /// it expires, is taken over or evicted, its token is revoked, or the listener stops.
    async fn end(self, mut framed: Framed, shared: &Shared) {
        let Client { session, publisher, mut registration, revoked, will_memory } = self;
        let Ended { reason, unreleased, will, expiry_s } = session.end();
        let token = publisher.token();
        let publisher = publisher.after_disconnect();
        let ended_at = Instant::now();
        let after = |seconds: u32| ended_at + Duration::from_secs(seconds.into());
        drop(revoked);
        registration.disconnect();
        if expiry_s > 0 {
            registration.keep();
        }
        if let Some(reason) = reason {
            framed.send(&Reply::Disconnect(reason));
        }
        shared.close(framed, reason);
        if let Some(will) = will {
            let delay_s = will.delay_s.min(expiry_s);
            let unusable = token_ended(token.as_ref(), shared);
            if delay_s == 0 || !is_resumed_by(&mut registration, after(delay_s), unusable).await {
                shared.ingest.publish_will(publisher, will.publish).await;
            }
        }
        drop(will_memory);
        let revoked = token_revoked(token.as_ref(), shared);
        if expiry_s > 0 && is_resumed_by(&mut registration, after(expiry_s), revoked).await {
            registration.pass_on(unreleased);
        }
    }
}

fn send(reply: &Reply, framed: &mut Framed, shared: &Shared) {
    if matches!(reply, Reply::SubAck { .. }) && !shared.capabilities.grants_subscriptions {
        let text = format_args!(
            "refused an MQTT subscription, because this broker only receives messages; for a \
             client that needs it to succeed, set mqtt.grant_subscriptions"
        );
        shared.warn(Warning::Subscription, framed, text);
    }
    framed.send(reply);
}

/// Waits until the token expires or is revoked, and returns whether it has expired.
async fn token_ended(token: Option<&StreamAuthorization>, shared: &Shared) -> bool {
    let Some(token) = token else { return pending().await };
    token.ended(shared.access()).await;
    token.token().is_some_and(|claims| Clock::credential_time() >= claims.expires_at)
}

/// Waits until the client's token is revoked. Mere expiry does not end the MQTT session, because
/// the client can resume it with a renewed token.
async fn token_revoked(token: Option<&StreamAuthorization>, shared: &Shared) {
    let has_expired = token_ended(token, shared).await;
    if has_expired {
        pending::<()>().await;
    }
}

/// Returns whether a new connection resumes the session before `deadline` and `cancelled`.
async fn is_resumed_by(
    registration: &mut Registration,
    deadline: Instant,
    cancelled: impl Future,
) -> bool {
    let interrupt = timeout_at(deadline, poll_fn(|context| registration.poll_interrupt(context)));
    tokio::select! {
        biased;
        _ = interrupt => {}
        _ = cancelled => {}
    }
    registration.is_resumed()
}

/// Polls for the connection's timeout at `deadline`, which every received packet postpones. To
/// avoid a reset for each packet, `timer` is moved to a later deadline only after it has fired.
fn poll_deadline(
    context: &mut Context<'_>,
    mut timer: Pin<&mut Sleep>,
    deadline: Instant,
) -> Poll<()> {
    if timer.deadline() < deadline {
        ready!(timer.as_mut().poll(context));
    }
    if timer.deadline() != deadline {
        timer.as_mut().reset(deadline);
    }
    timer.poll(context)
}
