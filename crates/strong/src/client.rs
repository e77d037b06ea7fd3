//! The client side of strong namespaces: turns one request into calls to shards, on any node.
//!
//! A [`Client`] is a sans-I/O state machine for one [`Request`]. It chooses the shards, and combines
//! their responses. The driver delivers each [`Call`] to a suitable replica, repeats it where that
//! is safe, and returns exactly one result by the request's deadline. When the client has finished,
//! the driver cancels its remaining calls.
//!
//! A shard that has split or merged answers [`Error::Moved`]. The driver then passes the later layout to the
//! client, which sends only the affected part of the request to the children.
//!
//! The position of a scan or a watch travels in a cursor, so any node can continue it, and a watcher
//! that stops reading holds no memory. Only a `subscription` or [`WatchStreams`], which watches share,
//! outlives a request.

mod batch;
mod cursor;
mod cut;
mod fan_out;
mod layout;
mod lock;
mod request;
mod rules;
mod scan;
mod streams;
pub(crate) mod subscription;
#[cfg(test)]
mod tests;
mod watch;

use ringwood_protocol::Time;

use crate::model::{Error, PastRequest, PinnedRead, Revision, ShardId, Sharding};
use crate::shard::{ShardRequest, ShardResponse};

use batch::Batch;
use lock::LockWait;
use scan::MergedScan;
use watch::Watch;

pub use cursor::{RangeToken, ScanCursor, WatchCursor, fuzz_cursors};
pub use layout::Layout;
pub use request::{LockRequest, Request, Response, ScanPage, ScanRequest, WatchPage, WatchRequest};
pub use streams::{Delivery, WatchStreams};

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
    /// Like `Forward`, but the request is kept, to plan it again after a split.
    Movable(Box<Movable>),
    Batch(Box<Batch>),
    Lock(Box<LockWait>),
    Scan(Box<MergedScan>),
    Watch(Box<Watch>),
}

#[derive(Debug)]
struct Movable {
    layout: Layout,
    request: Request,
}

impl Client {
    /// Validates `request` and adds its first calls, at least one, to `calls`. A watch or a lock
    /// stops waiting shortly before `deadline`.
    ///
    /// # Errors
    /// The reason why the request is invalid. No call is added.
    pub fn start(
        now: Time,
        layout: &Layout,
        request: Request,
        deadline: Time,
        calls: &mut Vec<Call>,
    ) -> Result<Self, Error> {
        if let Request::Transact(transaction) = &request {
            rules::check(transaction, &layout.sharding)?;
        }
        let home = layout.home_of(&request);
        let client = Self::start_at(home, now, layout, request, deadline, calls)?;
        Ok(client.movable(layout, calls))
    }

    /// Makes a client that only forwards the last of `calls` handle a split itself, if it can.
    #[inline(never)]
    pub(crate) fn movable(self, layout: &Layout, calls: &[Call]) -> Self {
        let forwarded = calls.last().filter(|_| self.only_forwards());
        match forwarded.and_then(|call| Request::movable(call.request.clone())) {
            Some(request) => Self(State::Movable(Box::new(Movable {
                layout: layout.clone(),
                request,
            }))),
            None => self,
        }
    }

    /// Returns whether [`start_at`](Self::start_at) suffices for `request`: it has no cursor, and neither
    /// breaks a rule of a namespace that splits nor needs one applied to its result.
    #[inline(always)]
    pub(crate) fn is_plain(layout: &Layout, request: &Request) -> bool {
        match request {
            Request::Transact(transaction) => {
                !layout.sharding.is_splittable() || rules::is_plain(transaction, &layout.sharding)
            }
            Request::Get { .. }
            | Request::Lease { .. }
            | Request::Leases { .. }
            | Request::GetAt { .. }
            | Request::Versions { .. }
            | Request::RaiseFloor { .. }
            | Request::Snapshot { .. }
            | Request::Load { .. }
            | Request::Queue { .. } => true,
            Request::Scan(_)
            | Request::ScanAt { .. }
            | Request::Watch(_)
            | Request::Lock(_)
            | Request::Pinned { .. } => false,
        }
    }

    /// Makes the client use `sharding` for its further calls, if that is a later one.
    pub fn follow(&mut self, sharding: &Sharding) {
        match &mut self.0 {
            State::Forward => {}
            State::Movable(movable) => movable.layout.follow(sharding),
            State::Batch(batch) => batch.layout.follow(sharding),
            State::Lock(lock) => lock.layout.follow(sharding),
            State::Scan(scan) => scan.layout.follow(sharding),
            State::Watch(watch) => watch.layout.follow(sharding),
        }
    }

    /// Gives a scan that has just started the revisions that shards are `known` to have reached.
    pub(crate) fn assume(&mut self, known: impl Fn(ShardId) -> Option<Revision>) {
        if let State::Scan(scan) = &mut self.0 {
            scan.assume(known);
        }
    }

    /// Like [`start`](Self::start), for a [plain](Self::is_plain) request whose [home](Layout::home_of)
    /// is known. If the client only forwards it, the caller handles a split.
    #[inline(always)]
    pub(crate) fn start_at(
        home: ShardId,
        now: Time,
        layout: &Layout,
        request: Request,
        deadline: Time,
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
            Request::Load { load, step, .. } => forward(ShardRequest::Load { load, step }),
            Request::Pinned { cut, shard, read } => {
                let revision = cut.require(layout, shard)?;
                forward(ShardRequest::ReadPinned { read, revision })
            }
            Request::Snapshot { revision, read, .. } => forward(match read {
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
                    State::Batch(Box::new(Batch::start(transaction, layout, calls)))
                } else {
                    forward(ShardRequest::Transact { transaction })
                }
            }
            Request::Scan(scan) => {
                State::Scan(Box::new(MergedScan::start(layout, scan, None, calls)?))
            }
            Request::ScanAt { request, at } => State::Scan(Box::new(MergedScan::start(
                layout,
                *request,
                Some(at),
                calls,
            )?)),
            Request::GetAt { key, at } => forward(PastRequest::Get { key, at }.into()),
            Request::Versions { key, before, limit } => {
                forward(PastRequest::Versions { key, before, limit }.into())
            }
            Request::RaiseFloor { revision, .. } => {
                forward(PastRequest::RaiseFloor { revision }.into())
            }
            Request::Watch(watch) => {
                State::Watch(Box::new(Watch::start(now, layout, watch, deadline, calls)?))
            }
            Request::Lock(lock) => State::Lock(Box::new(LockWait::start(
                now, layout, lock, deadline, calls,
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
            State::Movable(movable) if matches!(result, Err(Error::Moved)) => {
                // Such a request never waits, so it needs no deadline.
                let planned =
                    Self::start(now, &movable.layout, movable.request.clone(), now, calls);
                planned.map(|client| *self = client).err().map(Err)
            }
            State::Movable(movable) => {
                if let Err(Error::LeaseMoved { position }) = result
                    && let Some(request) = movable.request.call_to_lease()
                {
                    let shard = movable.layout.sharding.at(position);
                    calls.push(Call { shard, request });
                    return None;
                }
                let mut outcome = result.and_then(forwarded);
                if let (Request::Transact(transaction), Ok(Response::Verdict(verdict))) =
                    (&movable.request, &mut outcome)
                    && rules::hides_revisions(transaction, &movable.layout.sharding)
                {
                    rules::hide_revisions(verdict);
                }
                Some(outcome)
            }
            State::Batch(batch) => batch.on_response(shard, result, calls),
            State::Lock(lock) => lock.on_response(now, result, calls),
            State::Scan(scan) => scan
                .on_response(shard, result, calls)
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
        ShardResponse::Load { load } => Ok(Response::Load(load)),
        ShardResponse::Versions { page } => Ok(Response::Versions(page)),
        ShardResponse::Changes { changes } => Ok(Response::Changes(changes)),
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
