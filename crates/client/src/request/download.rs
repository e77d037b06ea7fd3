//! Receives the body of a value in pieces, and resumes it after a broken connection.
//!
//! # Invariants
//! - `download-1`: all pieces belong to one version. A resumed request names that version in
//!   `If-Match`, and its response must have the same version, size and position.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ringwood_api::error::Code;
use tokio::time::{sleep, timeout};

use crate::error::{Error, ErrorKind, Result};
use crate::executor::{Call, Liveness, Received};
use crate::scope::Scope;
use crate::time::backoff;
use crate::transport::{BODY_LEN_MAX, Body, Endpoint, Response};

/// The connections in a row that may break without delivering a byte before the error is reported.
const FAILURES_MAX: u32 = 3;
const PAUSE_FIRST: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// How often a read into memory starts again because the value was replaced.
const RESTARTS_MAX: usize = 2;

pub(super) struct Download {
    scope: Scope,
    /// The first request, which a resumption repeats with another range.
    call: Call,
    etag: Option<String>,
    /// The size of the whole value.
    pub(super) size: u64,
    /// The positions that have not been delivered yet.
    pub(super) remaining: Range<u64>,
    /// The body, if it has been read already.
    buffered: Option<Bytes>,
    body: Option<(Body, Arc<Endpoint>)>,
    failures: u32,
}

/// Sends a read of a value, and returns the response with its whole body.
pub(super) async fn read_whole(scope: &Scope, call: impl Fn() -> Call) -> Result<Response> {
    let mut restarts = 0;
    loop {
        let mut received = scope.executor.run(call(), scope.timeout).await?;
        if received.stream.is_none() {
            return Ok(received.response);
        }
        let download = Download::new(scope.clone(), call(), &mut received)?;
        match Box::pin(download.collect()).await {
            Err(error) if error.is(Code::PreconditionFailed) && restarts < RESTARTS_MAX => {
                restarts += 1;
            }
            value => {
                received.response.body = value?;
                return Ok(received.response);
            }
        }
    }
}

impl Download {
    /// Takes over the body of a response with the status 200 or 206.
    pub(super) fn new(scope: Scope, call: Call, received: &mut Received) -> Result<Self> {
        let (remaining, size) = extent(received)?;
        let etag = received.response.header("etag").map(str::to_owned);
        let mut download = Self {
            scope,
            call,
            etag,
            size,
            remaining,
            buffered: None,
            body: None,
            failures: 0,
        };
        download.take_body(received);
        Ok(download)
    }

    /// Returns the next piece, or `None` at the end. After a transient error, it can be called again.
    pub(super) async fn next(&mut self) -> Result<Option<Bytes>> {
        while !self.remaining.is_empty() {
            if let Some(piece) = self.buffered.take() {
                self.remaining.start += piece.len() as u64;
                return Ok(Some(piece));
            }
            let Some((body, endpoint)) = self.body.take() else {
                self.resume().await?;
                continue;
            };
            match self.receive(body, &endpoint).await {
                Ok(piece) if piece.is_empty() => {}
                Ok(piece) => {
                    self.failures = 0;
                    return Ok(Some(piece));
                }
                Err(error) => {
                    self.failures += 1;
                    if self.failures >= FAILURES_MAX || !error.is_transient() {
                        return Err(error.at(&endpoint.address.url));
                    }
                }
            }
        }
        Ok(None)
    }

    async fn collect(mut self) -> Result<Bytes> {
        let len = self.remaining.end - self.remaining.start;
        let Some(len) = usize::try_from(len).ok().filter(|&len| len <= BODY_LEN_MAX) else {
            let detail = format!(
                "the value has {len} bytes, and a get holds at most {BODY_LEN_MAX} in memory; \
                 read it with `get_stream`"
            );
            return Err(Error::new(Code::ValueTooLarge, &detail));
        };
        let mut value = Vec::with_capacity(len);
        while let Some(piece) = self.next().await? {
            value.extend_from_slice(&piece);
        }
        Ok(value.into())
    }

    /// Reads one piece, and keeps the connection unless it has failed.
    async fn receive(&mut self, mut body: Body, endpoint: &Arc<Endpoint>) -> Result<Bytes> {
        let executor = &self.scope.executor;
        let stall = self.scope.timeout.min(executor.config.attempt_timeout);
        let liveness = Liveness {
            executor,
            endpoint,
            target: &self.call.target,
            earlier: &[],
        };
        let chunk = liveness.unless_frozen(ErrorKind::TimedOut, body.chunk());
        let piece = match timeout(stall, chunk).await {
            Ok(Ok(Some(piece))) => Ok(piece),
            Ok(Ok(None)) => Err(Error::of_kind(ErrorKind::ConnectionLost, "the body ended")),
            Ok(Err(error)) => Err(error),
            Err(_) => Err(Error::of_kind(
                ErrorKind::TimedOut,
                "the download made no progress",
            )),
        };
        // A healthy node also breaks a download, for example if the value has been replaced.
        let piece = piece.inspect_err(|_| executor.router.report_slow(endpoint))?;
        if piece.len() as u64 > self.remaining.end - self.remaining.start {
            let why = "a body that is longer than its range";
            return Err(Error::of_kind(ErrorKind::UnexpectedResponse, why));
        }
        self.remaining.start += piece.len() as u64;
        if !self.remaining.is_empty() {
            self.body = Some((body, Arc::clone(endpoint)));
        } else if let Ok(Ok(None)) = timeout(PAUSE_FIRST, body.chunk()).await {
            endpoint.recycle(body);
        }
        Ok(piece)
    }

    /// Requests the remaining bytes (INVARIANT download-1).
    async fn resume(&mut self) -> Result<()> {
        if self.failures > 1 {
            sleep(backoff(PAUSE_FIRST, PAUSE_MAX, self.failures - 2)).await;
        }
        let Some(etag) = &self.etag else {
            let why = "a value without a version, whose download cannot be resumed";
            return Err(Error::of_kind(ErrorKind::UnexpectedResponse, why));
        };
        let mut call = self.call.clone();
        call.headers.remove("if-none-match");
        call.header("if-match", etag);
        let Range { start, end } = self.remaining;
        call.header("range", &format!("bytes={start}-{}", end - 1));
        let mut received = request(&self.scope, call.clone()).await?;
        // The key has gained a sibling, so the version must be selected.
        if received.response.status() == Code::Siblings.status() {
            call.query("version", etag.trim_matches('"'));
            received = request(&self.scope, call).await?;
        }
        let response = &received.response;
        if response.status() >= 400 || response.header("etag") != Some(etag.as_str()) {
            return Err(replaced());
        }
        if extent(&received)? != (start..end, self.size) {
            return Err(response.unexpected("another range than the requested one"));
        }
        self.take_body(&mut received);
        Ok(())
    }

    fn take_body(&mut self, received: &mut Received) {
        match received.stream.take() {
            Some(body) => self.body = Some((body, Arc::clone(&received.response.endpoint))),
            None => self.buffered = Some(std::mem::take(&mut received.response.body)),
        }
    }
}

async fn request(scope: &Scope, call: Call) -> Result<Received> {
    match scope.executor.run(call, scope.timeout).await {
        Err(error) if error.is(Code::PreconditionFailed) => Err(replaced()),
        received => received,
    }
}

/// Returns the positions that a response contains, and the size of the whole value.
fn extent(Received { response, stream }: &Received) -> Result<(Range<u64>, u64)> {
    let len = match stream {
        Some(_) => response.number("content-length").unwrap_or(0),
        None => response.body.len() as u64,
    };
    if response.status() != 206 {
        return Ok((0..len, len));
    }
    let range = response.header("content-range").and_then(content_range);
    let range = range.filter(|(range, _)| range.end - range.start == len);
    range.ok_or_else(|| response.unexpected("an invalid Content-Range"))
}

/// Parses `bytes FIRST-LAST/SIZE`.
fn content_range(header: &str) -> Option<(Range<u64>, u64)> {
    let (range, size) = header.strip_prefix("bytes ")?.split_once('/')?;
    let (first, last) = range.split_once('-')?;
    let [first, last, size]: [u64; 3] =
        [first.parse().ok()?, last.parse().ok()?, size.parse().ok()?];
    (first <= last && last < size).then(|| (first..last + 1, size))
}

pub(super) fn replaced() -> Error {
    let detail =
        "the value was replaced or deleted while it was read; read it again from its start";
    Error::new(Code::PreconditionFailed, detail)
}
