//! The async task of one MQTT connection. It handles CONNECT and drives the session state machine.
//! After the disconnect, it publishes the client's will and keeps the session until the session
//! expires.

use crate::backend::Backend;
use crate::clients::{Clients, Registration};
use crate::codec::{self, HEADERS_LEN_MAX};
use crate::credentials::authenticate;
use crate::framing::Framed;
use crate::ingest::{Ingest, Publisher};
use crate::options::MqttOptions;
use crate::packet::{Connect, Reason, Reply};
use crate::session::{Effect, Ended, Outcome, Session, Submission};
use crate::store::Store;
use danube_broker_access::connections::AcceptedConnection;
use danube_broker_telemetry::Clock;
use danube_broker_telemetry::metrics::MqttClose;
use danube_core::Fault;
use futures::FutureExt;
use futures::future::BoxFuture;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, Sleep, sleep, timeout, timeout_at};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tonic::transport::server::Connected;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum length of a CONNECT packet, in bytes. It is enough for the longest will payload.
const CONNECT_LEN_MAX: usize = 96 << 10;
/// Memory budget, in bytes, for partly received large packets, over all connections. CONNECT
/// packets have a separate budget of the same size, so that unauthenticated peers cannot stall
/// connected clients.
const RECEIVING_BYTES_MAX: usize = 32 << 20;
/// Memory budget, in bytes, for the will messages of all sessions.
const WILL_BYTES_MAX: usize = 64 << 20;

/// The state and memory budgets that all connections of one MQTT listener share.
pub(crate) struct Shared {
    pub(crate) ingest: Ingest,
    pub(crate) clients: Arc<Clients>,
    pub(crate) tasks: TaskTracker,
    pub(crate) stopping: CancellationToken,
    clock: Clock,
    payload_len_max: usize,
    connect_memory: Arc<Semaphore>,
    packet_memory: Arc<Semaphore>,
    will_memory: Arc<Semaphore>,
}

impl Shared {
    pub(crate) fn new(options: &MqttOptions, backend: Backend) -> Result<Shared, Fault> {
        Ok(Shared {
            clients: Clients::new(options.max_connections, Arc::clone(&backend.metrics)),
            ingest: Ingest::new(Store::new(options, backend)?),
            tasks: TaskTracker::new(),
            stopping: CancellationToken::new(),
            clock: Clock::start(),
            payload_len_max: options.max_payload_size,
            connect_memory: Arc::new(Semaphore::new(RECEIVING_BYTES_MAX)),
            packet_memory: Arc::new(Semaphore::new(RECEIVING_BYTES_MAX)),
            will_memory: Arc::new(Semaphore::new(WILL_BYTES_MAX)),
        })
    }

    fn packet_len_max(&self) -> usize {
        self.payload_len_max + HEADERS_LEN_MAX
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
    let mut client = match Box::pin(accept(&mut framed, &shared)).await {
        Ok(client) => client,
        Err(reason) => {
            if let Some(reason) = reason {
                framed.send(&Reply::Refuse(reason));
            }
            return shared.close(framed, reason);
        }
    };
    client.run(&mut framed, &shared).await;
    Box::pin(client.end(framed, &shared)).await;
}

/// Reads the CONNECT packet. Fails with a reason code, or with `None` if the client has
/// disconnected.
async fn read_connect(framed: &mut Framed, shared: &Shared) -> Result<Connect, Option<Reason>> {
    loop {
        if let Some(packet) = framed.next_packet(CONNECT_LEN_MAX)? {
            let connect = codec::decode_connect(packet, shared.payload_len_max);
            framed.version = codec::version(packet)?;
            return connect.map_err(Some);
        }
        if !poll_fn(|context| framed.poll_read(context, &shared.connect_memory)).await {
            return Err(None);
        }
    }
}

async fn accept(framed: &mut Framed, shared: &Shared) -> Result<Box<Client>, Option<Reason>> {
    let reading = timeout(CONNECT_TIMEOUT, read_connect(framed, shared));
    let read = shared.stopping.run_until_cancelled(reading).await.ok_or(Reason::ShuttingDown)?;
    let connect = read.map_err(|_| Reason::KeepAliveTimeout)??;
    let peer = framed.stream.connect_info();
    let access = &shared.ingest.store.backend.access;
    let (credentials, rights) = authenticate(access, &peer, connect.password.as_deref())?;
    let assigned_id =
        connect.client_id.is_empty().then(|| format!("auto{:016x}", peer.connection().0));
    let client_id: Arc<str> = assigned_id.as_deref().unwrap_or(&connect.client_id).into();
    let mut publisher =
        shared.ingest.publisher(Arc::clone(&client_id), credentials, rights.clone());
    let mut will_memory = None;
    if let Some(will) = &connect.will {
        if shared.ingest.route(&mut publisher, &will.publish.topic) == Err(Outcome::Denied) {
            return Err(Some(Reason::NotAuthorized));
        }
        let permit =
            Arc::clone(&shared.will_memory).try_acquire_many_owned(will.publish.memory() as u32);
        will_memory = Some(permit.map_err(|_| Reason::QuotaExceeded)?);
    }
    framed.stream.establish_mqtt(&client_id);
    let key = (peer.principal().into(), client_id);
    let (registration, resumed) = shared.clients.connect(key, !connect.clean_start).await?;
    let packet_len_max = shared.packet_len_max() as u32;
    framed.send(&Reply::Accept { session_present: resumed.is_some(), assigned_id, packet_len_max });
    let revoked = rights.map(|rights| {
        let access = Arc::clone(access);
        async move { rights.ended(&access).await }.boxed()
    });
    let session = Session::new(connect, resumed.unwrap_or_default(), shared.clock.now());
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
    will_memory: Option<OwnedSemaphorePermit>,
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
            let reads = self.session.wants_input() && !framed.is_congested();
            let version = framed.version;
            let packet = if reads { framed.next_packet(shared.packet_len_max()) } else { Ok(None) };
            let Some(packet) = packet.transpose() else {
                poll_fn(|context| self.poll_event(context, framed, reads, timer.as_mut(), shared))
                    .await;
                continue;
            };
            let request =
                packet.and_then(|packet| codec::decode(packet, version, shared.payload_len_max));
            match request.map(|request| self.session.receive(request)) {
                Ok(Some(Effect::Store(submission))) => {
                    self.submit(submission, framed, shared).await
                }
                Ok(Some(Effect::Send(reply))) => framed.send(&reply),
                Ok(None) => {}
                Err(reason) => self.session.close(Some(reason)),
            }
        }
    }

    /// Queues a publish for storage. While it waits for the memory budget, it keeps sending the
    /// acks of earlier publishes.
    async fn submit(&mut self, submission: Submission, framed: &mut Framed, shared: &Shared) {
        let ticket = submission.ticket;
        let session = &mut self.session;
        let submitted =
            shared.ingest.submit(&mut self.publisher, submission, |context, mailbox| {
                while let Poll::Ready(outcomes) = mailbox.poll_take(context) {
                    outcomes
                        .into_iter()
                        .for_each(|(ticket, outcome)| session.complete(ticket, outcome));
                }
                while let Some(reply) = session.next_reply() {
                    framed.send(&reply);
                }
                let _ = framed.poll_flush(context);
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
            && let Poll::Ready(has_read) = framed.poll_read(context, &shared.packet_memory)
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
    /// it expires, is taken over or evicted, or the listener stops.
    async fn end(self, mut framed: Framed, shared: &Shared) {
        let Client { session, publisher, mut registration, revoked, will_memory } = self;
        let Ended { reason, unreleased, will, expiry_s } = session.end();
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
            if delay_s == 0 || !is_resumed_by(&mut registration, after(delay_s)).await {
                shared.ingest.publish_will(publisher, will.publish).await;
            }
        }
        drop(will_memory);
        if expiry_s > 0 && is_resumed_by(&mut registration, after(expiry_s)).await {
            registration.hand_over(unreleased);
        }
    }
}

async fn is_resumed_by(registration: &mut Registration, deadline: Instant) -> bool {
    let _ = timeout_at(deadline, poll_fn(|context| registration.poll_interrupt(context))).await;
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
