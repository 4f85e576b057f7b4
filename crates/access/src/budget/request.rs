//! Reads the body of a request into memory, within its caller's budget and a deadline.

use super::{CALL_LEN, CallBudget, Charge};
use crate::guard::{AccessControl, CallContext, CallHead};
use axum::body::{Body, BodyDataStream, HttpBody as _};
use bytes::Bytes;
use danube_core::Fault;
use futures::StreamExt as _;
use std::time::Duration;
use tokio::time::{Instant, timeout, timeout_at};

/// How long the next `PROGRESS_LEN` bytes of a request may take to arrive.
pub(super) const BODY_TIMEOUT: Duration = Duration::from_secs(60);
pub(super) const PROGRESS_LEN: usize = 4 << 10;
/// How long to wait for a small body before authorizing the request by its URL and headers alone. A
/// body that arrives in time goes straight to its handler, whose denial names the exact resource.
pub(super) const UNCHECKED_WAIT: Duration = Duration::from_millis(500);
/// Length of the prefix of a gRPC message: a flag and the message's length.
pub(super) const GRPC_PREFIX_LEN: usize = 5;

/// A request body in memory. It counts against its caller's budget until it is dropped.
pub struct RequestBody {
    pub bytes: Bytes,
    _memory: Option<Charge>,
}

/// Why a body was not read.
#[derive(Debug)]
pub enum BodyError {
    /// The body is longer than allowed. Holds the beginning that was read.
    TooLarge(Bytes),
    /// The client has stopped sending.
    Stalled,
    Refused(Fault),
}

impl From<Fault> for BodyError {
    fn from(fault: Fault) -> BodyError {
        BodyError::Refused(fault)
    }
}

impl From<BodyError> for Fault {
    fn from(error: BodyError) -> Fault {
        match error {
            BodyError::TooLarge(_) => Fault::invalid("the request body is too large"),
            BodyError::Stalled => Fault::invalid(stalled_message()),
            BodyError::Refused(fault) => fault,
        }
    }
}

pub(super) fn stalled_message() -> String {
    format!("the rest of the request body did not arrive within {BODY_TIMEOUT:?}")
}

/// Returns the length that the prefix of a gRPC message announces, including the prefix itself.
pub(super) fn grpc_message_len(bytes: &[u8]) -> Option<usize> {
    let [_flag, len @ ..] = *bytes.first_chunk::<GRPC_PREFIX_LEN>()?;
    Some(GRPC_PREFIX_LEN + u32::from_be_bytes(len) as usize)
}

impl CallBudget {
    /// Reads the body of an HTTP request of at most `len_max` bytes. An empty one needs no
    /// authorization and holds no memory; see [`count_head`](Self::count_head).
    ///
    /// # Errors
    /// `Refused` if the head is not authorized, the caller has its share of the memory, or its
    /// token is revoked meanwhile.
    pub async fn read_body(
        &self,
        access: &AccessControl,
        context: &CallContext,
        head: CallHead<'_>,
        body: Body,
        len_max: usize,
    ) -> Result<RequestBody, BodyError> {
        if !body.is_end_stream() {
            let reader = BodyReader::new(self, body, len_max);
            let authorize = || access.admit_head(context, head);
            let body = reader.read(access, UNCHECKED_WAIT, authorize).await?;
            if !body.bytes.is_empty() {
                return Ok(body);
            }
        }
        Ok(RequestBody { bytes: Bytes::new(), _memory: None })
    }
}

/// A body that is being read.
pub(super) struct BodyReader<'a> {
    budget: &'a CallBudget,
    chunks: BodyDataStream,
    len_max: usize,
    /// Whether the body begins with the prefix of a gRPC message.
    is_grpc: bool,
    /// The length that the body has announced or reached.
    expected_len: usize,
    bytes: Vec<u8>,
    /// The most recently received chunk of the body. It waits here until memory is reserved for it.
    chunk: Bytes,
    memory: Option<Charge>,
}

impl<'a> BodyReader<'a> {
    pub(super) fn new(budget: &'a CallBudget, body: Body, len_max: usize) -> BodyReader<'a> {
        BodyReader {
            budget,
            expected_len: usize::try_from(body.size_hint().lower()).unwrap_or(usize::MAX),
            chunks: body.into_data_stream(),
            len_max,
            is_grpc: false,
            bytes: Vec::new(),
            chunk: Bytes::new(),
            memory: None,
        }
    }

    pub(super) fn of_grpc(budget: &'a CallBudget, body: Body, len_max: usize) -> BodyReader<'a> {
        let reader = BodyReader::new(budget, body, GRPC_PREFIX_LEN + len_max);
        BodyReader { is_grpc: true, expected_len: 0, ..reader }
    }

    /// Reads the whole body. `authorize` runs if the body exceeds the connection's allowance, or
    /// takes longer than `unchecked_wait`.
    pub(super) async fn read<F: Future<Output = Result<(), Fault>>>(
        mut self,
        access: &AccessControl,
        unchecked_wait: Duration,
        authorize: impl FnOnce() -> F,
    ) -> Result<RequestBody, BodyError> {
        let result = match timeout(unchecked_wait, self.read_within_allowance()).await {
            Ok(Ok(true)) => Ok(()),
            Ok(Err(error)) => Err(error),
            // Boxed to keep the future of a small call small.
            Ok(Ok(false)) | Err(_) => Box::pin(self.authorize_and_read(access, authorize)).await,
        };
        match result {
            Ok(()) => Ok(RequestBody { bytes: self.bytes.into(), _memory: self.memory }),
            Err(error) => {
                self.discard_rest();
                Err(error)
            }
        }
    }

    /// Reads the body while it fits the connection's memory allowance. Returns whether all of it
    /// did.
    async fn read_within_allowance(&mut self) -> Result<bool, BodyError> {
        while self.reserve_allowance() {
            self.keep_chunk();
            if !self.receive_chunk().await? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    async fn authorize_and_read<F: Future<Output = Result<(), Fault>>>(
        &mut self,
        access: &AccessControl,
        authorize: impl FnOnce() -> F,
    ) -> Result<(), BodyError> {
        authorize().await?;
        let budget = self.budget;
        tokio::select! {
            biased;
            result = self.read_rest() => result,
            fault = access.token_ended(&budget.identity) => Err(fault.into()),
        }
    }

    async fn read_rest(&mut self) -> Result<(), BodyError> {
        let mut deadline = Instant::now() + BODY_TIMEOUT;
        let mut len_at_deadline = self.bytes.len();
        loop {
            self.reserve()?;
            self.keep_chunk();
            if self.bytes.len() >= len_at_deadline + PROGRESS_LEN {
                deadline = Instant::now() + BODY_TIMEOUT;
                len_at_deadline = self.bytes.len();
            }
            let received = timeout_at(deadline, self.receive_chunk()).await;
            if !received.map_err(|_| BodyError::Stalled)?? {
                return Ok(());
            }
        }
    }

    /// Receives the next chunk. Returns `false` at the end of the body.
    async fn receive_chunk(&mut self) -> Result<bool, BodyError> {
        let Some(chunk) = self.chunks.next().await else { return Ok(false) };
        self.chunk = chunk
            .map_err(|error| Fault::invalid(format!("the request body is incomplete: {error}")))?;
        self.expected_len = self.expected_len.max(self.bytes.len() + self.chunk.len());
        if self.is_grpc {
            let start = if self.bytes.is_empty() { &self.chunk[..] } else { &self.bytes[..] };
            self.expected_len = self.expected_len.max(grpc_message_len(start).unwrap_or(0));
        }
        Ok(true)
    }

    fn keep_chunk(&mut self) {
        self.bytes.reserve(self.expected_len - self.bytes.len());
        self.bytes.extend_from_slice(&std::mem::take(&mut self.chunk));
    }

    /// Reserves the body's expected length from the connection's memory allowance, and returns
    /// whether it fits.
    fn reserve_allowance(&mut self) -> bool {
        if self.expected_len > self.len_max {
            return false;
        }
        let wanted = CALL_LEN + self.expected_len;
        match &mut self.memory {
            Some(charge) if charge.amount() >= wanted => true,
            Some(Charge::Allowance(allowance)) => allowance.try_grow(wanted as u64 - allowance.len),
            Some(Charge::Pool(_)) => false,
            None => {
                self.memory = self.budget.take_allowance(wanted);
                self.memory.is_some()
            }
        }
    }

    /// Reserves memory for the whole expected length, so that a body that does not fit is refused
    /// before the client has sent it.
    fn reserve(&mut self) -> Result<(), BodyError> {
        if self.expected_len > self.len_max {
            let start = self.bytes.iter().chain(&self.chunk[..]).take(GRPC_PREFIX_LEN);
            return Err(BodyError::TooLarge(start.copied().collect()));
        }
        if self.reserve_allowance() {
            return Ok(());
        }
        let wanted = (CALL_LEN + self.expected_len) as u64;
        if let Some(Charge::Pool(permit)) = &mut self.memory {
            permit.try_grow(wanted - permit.amount())?;
        } else {
            self.memory = Some(Charge::Pool(self.budget.identity.requests.try_take(wanted)?));
        }
        Ok(())
    }

    /// Discards the rest of a refused body in the background, up to twice the limit: an HTTP client
    /// that is still sending when the connection closes sees a reset instead of the error.
    fn discard_rest(self) {
        let BodyReader { budget, mut chunks, len_max, is_grpc, expected_len, memory, .. } = self;
        drop(memory);
        if is_grpc || expected_len > 2 * len_max {
            return;
        }
        let Some(task_memory) = budget.take_allowance(CALL_LEN) else { return };
        tokio::spawn(timeout(BODY_TIMEOUT, async move {
            let _task_memory = task_memory;
            let mut discarded = 0;
            while discarded <= 2 * len_max
                && let Some(Ok(chunk)) = chunks.next().await
            {
                discarded += chunk.len();
            }
        }));
    }
}
