//! The client side of strong namespaces: turns one request into calls to shards, on any node.
//!
//! A [`Client`] is a sans-I/O state machine for one [`Request`]. It chooses the shards, and combines
//! their responses. The driver delivers each [`Call`] to a suitable replica, repeats it where that
//! is safe, and returns exactly one result by the request's deadline. When the client has finished,
//! the driver cancels its remaining calls.
//!
//! The position of a scan or a watch travels in a cursor, so any node can continue it, and a watcher
//! that stops reading holds no memory. Only the `subscription` that watches share outlives a request.

mod batch;
mod cursor;
mod cut;
mod layout;
mod lock;
mod request;
mod scan;
pub(crate) mod subscription;
#[cfg(test)]
mod tests;
mod watch;

use ringwood_protocol::Time;

use crate::model::{Error, PinnedRead, ShardId};
use crate::shard::{ShardRequest, ShardResponse};

use batch::Batch;
use lock::LockWait;
use scan::MergedScan;
use watch::Watch;

pub use cursor::{RangeToken, ScanCursor, WatchCursor, fuzz_cursors};
pub use layout::Layout;
pub use request::{LockRequest, Request, Response, ScanPage, ScanRequest, WatchPage, WatchRequest};

/// A request to one shard. A client has at most one unanswered call to each shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Call {
    /// The shard.
    pub shard: ShardId,
    /// The request.
    pub request: ShardRequest,
}

/// The end of a request.
pub type Outcome = Result<Response, Error>;

/// The execution of one [`Request`].
#[derive(Debug)]
pub struct Client(State);

#[derive(Debug)]
enum State {
    /// The response of one shard is the outcome.
    Forward,
    Batch(Box<Batch>),
    Lock(Box<LockWait>),
    Scan(Box<MergedScan>),
    Watch(Box<Watch>),
}

impl Client {
    /// Validates `request` and adds its first calls, at least one, to `calls`. A watch or a lock
    /// stops waiting shortly before `deadline`. `has_queues` states whether every member of the
    /// cluster supports wait queues.
    ///
    /// # Errors
    /// The reason why the request is invalid. No call is added.
    pub fn start(
        now: Time,
        layout: &Layout,
        request: Request,
        deadline: Time,
        has_queues: bool,
        calls: &mut Vec<Call>,
    ) -> Result<Self, Error> {
        let home = layout.home_of(&request);
        Self::start_at(home, now, layout, request, deadline, has_queues, calls)
    }

    /// Like [`start`](Self::start), for a caller that knows the [home](Layout::home_of) of the request.
    #[inline(always)]
    pub(crate) fn start_at(
        home: ShardId,
        now: Time,
        layout: &Layout,
        request: Request,
        deadline: Time,
        has_queues: bool,
        calls: &mut Vec<Call>,
    ) -> Result<Self, Error> {
        let sharding = &layout.sharding;
        let mut forward = |request| {
            calls.push(Call {
                shard: home,
                request,
            });
            State::Forward
        };
        let state = match request {
            Request::Get { key, mode } => forward(ShardRequest::Get { key, mode }),
            Request::Lease { lease, keep_alive } => {
                forward(ShardRequest::Lease { lease, keep_alive })
            }
            Request::Leases { from, limit } => forward(ShardRequest::Leases { from, limit }),
            Request::Pinned { cut, shard, read } => {
                let revision = cut.select(layout, &[shard])?[&shard];
                forward(ShardRequest::ReadPinned { read, revision })
            }
            Request::Snapshot { revision, read, .. } => forward(match read {
                // Every release understands this form.
                PinnedRead::Keys { scan } => ShardRequest::ScanPinned { scan, revision },
                read => ShardRequest::ReadPinned { read, revision },
            }),
            Request::Queue { request, .. } => {
                request.validate()?;
                forward(ShardRequest::Queue { request })
            }
            Request::Transact(transaction) => {
                transaction.validate(sharding)?;
                if Batch::applies_to(&transaction, sharding) {
                    State::Batch(Box::new(Batch::start(transaction, sharding, calls)?))
                } else {
                    forward(ShardRequest::Transact { transaction })
                }
            }
            Request::Scan(scan) => State::Scan(Box::new(MergedScan::start(layout, scan, calls)?)),
            Request::Watch(watch) => {
                State::Watch(Box::new(Watch::start(now, layout, watch, deadline, calls)?))
            }
            Request::Lock(lock) => State::Lock(Box::new(LockWait::start(
                now, layout, lock, deadline, has_queues, calls,
            )?)),
        };
        Ok(Self(state))
    }

    /// Returns whether the request consists of one call, whose response is [`forwarded`].
    pub(crate) const fn only_forwards(&self) -> bool {
        matches!(self.0, State::Forward)
    }

    /// Handles the result of the call to `shard`. Returns the outcome once the client has finished.
    pub fn on_response(
        &mut self,
        now: Time,
        shard: ShardId,
        result: Result<ShardResponse, Error>,
        calls: &mut Vec<Call>,
    ) -> Option<Outcome> {
        match &mut self.0 {
            State::Forward => Some(result.and_then(forwarded)),
            State::Batch(batch) => batch.on_response(shard, result),
            State::Lock(lock) => lock.on_response(now, result, calls),
            State::Scan(scan) => result
                .and_then(|response| scan.on_response(shard, response, calls))
                .map(|page| page.map(Response::Page))
                .transpose(),
            State::Watch(watch) => watch.on_response(now, shard, result, calls),
        }
    }

    /// Handles the time of [`next_deadline`](Self::next_deadline). Returns the outcome if the client
    /// has finished.
    pub fn wake(&mut self, now: Time, calls: &mut Vec<Call>) -> Option<Outcome> {
        if self.next_deadline().is_none_or(|due| due > now) {
            return None;
        }
        match &mut self.0 {
            State::Lock(lock) => lock.wake(calls),
            State::Watch(watch) => return Some(watch.finish()),
            _ => {}
        }
        None
    }

    /// Returns when to call [`wake`](Self::wake), or `None` if the client waits only for its calls.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Time> {
        match &self.0 {
            State::Lock(lock) => lock.next_deadline(),
            State::Watch(watch) => watch.next_deadline(),
            _ => None,
        }
    }
}

/// Returns the outcome of a request that consists of one call.
pub(crate) fn forwarded(response: ShardResponse) -> Outcome {
    match response {
        ShardResponse::Verdict { verdict } => Ok(Response::Verdict(verdict)),
        ShardResponse::Turn { has_come } => Ok(Response::Turn { has_come }),
        ShardResponse::Leases { page } => Ok(Response::Leases(page)),
        ShardResponse::Rows { page } => Ok(Response::Rows(page)),
        ShardResponse::Record { record, revision } => Ok(Response::Record { record, revision }),
        ShardResponse::Lease {
            lease,
            remaining_ms,
        } => Ok(Response::Lease {
            lease,
            remaining_ms,
        }),
        ShardResponse::Page { page } => Ok(Response::ShardPage(page)),
        ShardResponse::Events { .. } => Err(Error::mismatched_response()),
    }
}
