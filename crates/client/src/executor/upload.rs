//! Sends a put whose value is streamed.
//!
//! The request has `Expect: 100-continue`, so a node rejects it before any of the value is sent, and
//! another attempt is possible even with a reader that cannot be rewound. The timeout limits each
//! wait for the server, and not the whole transfer.
//!
//! # Invariants
//! - `upload-body-1`: a server stores only a complete body. A failure before the last piece was handed to
//!   the connection therefore has the outcome `not_applied`.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use hyper::header::{EXPECT, HeaderValue};
use hyper::{StatusCode, Uri};
use tokio::sync::{Notify, mpsc};
use tokio::time::{Instant, sleep_until, timeout, timeout_at};

use super::attempt::{Failure, Progress};
use super::call::{Call, Effect};
use super::retry::{Next, Retry};
use super::source::Source;
use super::{Executor, Liveness};
use crate::error::{Error, ErrorKind, Result};
use crate::time::after;
use crate::transport::{Connection, Endpoint, RequestBody, Response, UploadPiece};

/// How long an upload waits for `100 Continue`, which a proxy may not pass on.
const CONTINUE_WAIT: Duration = Duration::from_secs(1);
/// After the last piece, the server still stores the buffered chunks and then the manifest. Each of
/// these steps has the whole timeout.
const FINAL_STEPS: u32 = 4;
/// The most attempts of one upload that transfer data.
const TRANSFERS_MAX: u32 = 3;

/// One attempt of an upload.
struct Attempt<'a, 'r> {
    call: &'a Call,
    uri: &'a Uri,
    source: &'a mut Source<'r>,
    /// The longest wait for the server.
    stall: Duration,
    progress: Progress,
    /// When the first piece was requested from the source.
    transfer_began: Option<Instant>,
}

impl Executor {
    /// Runs a call with the value of `source` as its body.
    pub(crate) async fn upload(
        self: &Arc<Self>,
        mut call: Call,
        mut source: Source<'_>,
        timeout: Duration,
    ) -> Result<Response> {
        let uri = call.uri()?;
        self.poll_leaders(&call.target);
        let mut retry = Retry::new(&call, &self.config, Instant::now(), timeout);
        let (mut tried, mut transfers) = (Vec::new(), 0);
        loop {
            self.leave_suspect(retry.deadline).await;
            let endpoint = self.pick(&call, &mut tried);
            let mut attempt = Attempt {
                call: &call,
                uri: &uri,
                source: &mut source,
                stall: timeout.min(self.config.attempt_timeout),
                progress: Progress::default(),
                transfer_began: None,
            };
            let until = retry.attempt_deadline(Instant::now());
            let liveness = Liveness {
                executor: self,
                endpoint: &endpoint,
                target: &call.target,
                earlier: &tried[..tried.len() - 1],
            };
            let failure = match attempt.run(liveness, until).await {
                Ok(response) => return Ok(response),
                Err(failure) => failure,
            };
            if let Some(began) = attempt.transfer_began {
                transfers += 1;
                retry.deadline += began.elapsed();
            }
            let has_untried = self.router.pick(&call.target, &tried).is_some();
            let mut next = retry.after(&failure, has_untried, Instant::now());
            if !source.rewind() || transfers == TRANSFERS_MAX {
                next = Next::Stop;
            } else if next == Next::RetryIfStrong {
                let is_strong = self.is_strong(&call, retry.deadline).await;
                next = retry.after_mode_check(is_strong, Instant::now());
            }
            match next {
                Next::RetryAt(time) => sleep_until(time).await,
                _ => return Err(retry.conclude(failure.error)),
            }
        }
    }
}

impl Attempt<'_, '_> {
    /// Makes the attempt, which must have a connection by `until`.
    async fn run(&mut self, liveness: Liveness<'_>, until: Instant) -> Result<Response, Failure> {
        let (executor, endpoint, call) = (liveness.executor, liveness.endpoint, self.call);
        let _load = endpoint.begin_request();
        // A reader cannot be rewound, so leaving a node that has only paused would fail the upload. That
        // helps only a caller that makes its own retries.
        let is_repeated_by_caller = call.effect == Effect::Idempotent && !executor.config.retries;
        let may_abandon = self.source.is_in_memory() || is_repeated_by_caller;
        let connected =
            timeout_at(until, liveness.connect(call, &mut self.progress.has_slot)).await;
        let result = match connected.ok() {
            Some(Ok((_slot, open))) => tokio::select! {
                biased;
                response = self.exchange(executor, endpoint, open) => Some(response),
                error = liveness.abandons(call, until), if may_abandon => Some(Err(error)),
            },
            Some(Err(error)) => Some(Err(error)),
            None => None,
        };
        executor.classify(endpoint, self.call, result, &self.progress)
    }

    async fn exchange(
        &mut self,
        executor: &Arc<Executor>,
        endpoint: &Arc<Endpoint>,
        connection: Connection,
    ) -> Result<Response> {
        let (epoch, until) = (
            executor.discovery.epoch(),
            after(Instant::now(), self.stall),
        );
        let request = executor.encode(endpoint, self.call, self.uri, epoch, until)?;
        // The sender outlives the response, so that an early error can still be read.
        let (pieces, body) = RequestBody::piped(self.source.len());
        let mut request = request.map(|_: Bytes| body);
        (request.headers_mut()).insert(EXPECT, HeaderValue::from_static("100-continue"));
        let accepted = Arc::new(Notify::new());
        let notifier = Arc::clone(&accepted);
        hyper::ext::on_informational(&mut request, move |response| {
            if response.status() == StatusCode::CONTINUE {
                notifier.notify_one();
            }
        });
        let mut response = pin!(connection.send_body(request));
        let head = tokio::select! {
            biased;
            head = &mut response => head?,
            fed = self.feed(&pieces, &accepted) => {
                fed?;
                timeout(self.stall.saturating_mul(FINAL_STEPS), response).await.map_err(|_| stalled())??
            }
        };
        let receiving = executor.receive(endpoint, self.call, epoch, head, &mut self.progress);
        let received = timeout(self.stall, receiving).await;
        Ok(received.map_err(|_| stalled())??.response)
    }

    /// Hands the value to the connection. It ends early if the connection takes no more.
    async fn feed(&mut self, pieces: &mpsc::Sender<UploadPiece>, accepted: &Notify) -> Result<()> {
        let _ = timeout(CONTINUE_WAIT.min(self.stall), accepted.notified()).await;
        self.transfer_began = Some(Instant::now());
        while !self.progress.may_be_sent {
            let room = timeout(self.stall, pieces.reserve()).await;
            let Ok(room) = room.map_err(|_| stalled())? else {
                break;
            };
            let piece = self.source.next().await?;
            // INVARIANT upload-body-1
            self.progress.may_be_sent = piece.is_last;
            room.send(piece);
        }
        Ok(())
    }
}

fn stalled() -> Error {
    Error::of_kind(ErrorKind::TimedOut, "the upload made no progress")
}
