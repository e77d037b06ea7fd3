//! The entry point for requests from coordinators to this replica.
//!
//! A request runs on the caller's thread as far as memory allows. The returned [`ReplicaExecution`]
//! tells the caller how to complete it: wait for the log, read from the disk, or retry once
//! this node has learned the request's epoch.

use std::time::Duration;

use ringwood_env::UnixMillis;
use ringwood_lsm::{Error, Fetch, ReadTier, Ticket};
use ringwood_protocol::quorum::Failure;
use ringwood_protocol::scheduling::Work;

use super::admission::{error_failure, rejection_failure};
use super::execute::{self, Executed};
use super::message::{PeerReply, PeerRequest, ReplyEnvelope, StoreHint};
use crate::coverage::sometimes;
use crate::identity::watermark::DurableWatermark;
use crate::node::Node;
use crate::storage::Rejection;
use ringwood_protocol::handoff::HintQueue;

/// Handles replica requests and their response envelopes. See [`Node::replica`].
#[derive(Clone, Copy, Debug)]
pub struct ReplicaHandler<'a> {
    pub(super) node: &'a Node,
}

impl Node {
    /// Returns the handler for requests from coordinators.
    #[must_use]
    pub fn replica(&self) -> ReplicaHandler<'_> {
        ReplicaHandler { node: self }
    }
}

impl ReplicaHandler<'_> {
    /// Starts a coordinator's request. Never waits for the disk.
    pub fn serve(self, now: UnixMillis, request: PeerRequest) -> ReplicaExecution {
        self.serve_with(now, request, Fetch::default())
    }

    fn serve_with(
        self,
        now: UnixMillis,
        request: PeerRequest,
        mut fetch: Fetch,
    ) -> ReplicaExecution {
        let mut execution = fetch.attempt(|| self.serve_from(now, request, ReadTier::Memory));
        if let ReplicaExecution::Blocking(deferred) = &mut execution {
            deferred.fetch = fetch;
        }
        execution
    }

    /// Starts a coordinator's request and waits for disk reads if `tier` allows it.
    pub(crate) fn serve_from(
        self,
        now: UnixMillis,
        request: PeerRequest,
        tier: ReadTier,
    ) -> ReplicaExecution {
        let result = execute::request(&self.node.shared, now, &request, tier);
        self.execution(request, result)
    }

    /// Starts several requests, whose writes share an engine batch, and returns their states in the
    /// same order. Once the responses hold `values_len_max` bytes, further reads are deferred.
    pub(crate) fn serve_all(
        self,
        now: UnixMillis,
        requests: Vec<PeerRequest>,
        values_len_max: usize,
    ) -> impl Iterator<Item = ReplicaExecution> {
        let execute = || execute::requests(&self.node.shared, now, &requests, values_len_max);
        let results = self.node.engine().submit_together(execute);
        (requests.into_iter().zip(results))
            .map(move |(request, result)| self.execution(request, result))
    }

    /// Converts the result of an attempt into the state of its request.
    #[inline(always)]
    fn execution(
        self,
        request: PeerRequest,
        result: Result<Executed, Rejection>,
    ) -> ReplicaExecution {
        let defer = |request| Deferred {
            node: self.node.clone(),
            request,
            retries: 0,
            fetch: Fetch::default(),
        };
        match result {
            Ok(Executed::Reply(reply)) => ReplicaExecution::Reply(reply),
            Ok(Executed::Pending(ticket, reply)) => ReplicaExecution::Pending(ticket, reply),
            Ok(Executed::Behind(ticket)) => ReplicaExecution::Behind(ticket, defer(request)),
            Err(Rejection::Node(error)) if error.would_block() => {
                // Other requests always run on a blocking thread, so they do not indicate a cache miss.
                if matches!(request, PeerRequest::Key(_) | PeerRequest::Group(_)) {
                    self.node.shared.counters.requests_blocked.add(1);
                }
                ReplicaExecution::Blocking(defer(request))
            }
            Err(Rejection::UnknownEpoch) => {
                sometimes!(AskedEarly);
                ReplicaExecution::Early(defer(request))
            }
            Err(rejection) => {
                ReplicaExecution::Reply(PeerReply::Failed(rejection_failure(&rejection)))
            }
        }
    }

    /// Attaches this node's durability watermark to a response for another node.
    #[must_use]
    pub fn wrap_reply(self, reply: PeerReply) -> ReplyEnvelope {
        let mark = self.watermark();
        ReplyEnvelope { mark, reply }
    }

    /// Records the durability watermark in another node's response and returns the response.
    #[must_use]
    pub fn unwrap_reply(self, envelope: ReplyEnvelope) -> PeerReply {
        self.node.shared.disk_marks.record(envelope.mark);
        envelope.reply
    }

    /// Returns this node's durability watermark.
    ///
    /// The watermark is empty while the node has no view and serves no data. Several boots may
    /// write in that state before one of them is registered.
    pub(crate) fn watermark(self) -> DurableWatermark {
        let shared = &self.node.shared;
        match shared.view.load().is_some() {
            true => shared.disk_marks.own(shared.store.db().synced().get()),
            false => DurableWatermark::default(),
        }
    }
}

/// The state of a replica request after [`ReplicaHandler::serve`] returns.
#[derive(Debug)]
#[must_use = "the coordinator is not answered yet"]
pub enum ReplicaExecution {
    /// The response is ready.
    Reply(PeerReply),
    /// The response is valid once the ticket completes; see [`PeerReply::after_write`].
    Pending(Ticket, PeerReply),
    /// A pending write is in the way. Run the request again when the ticket completes, whether it
    /// succeeds or fails.
    Behind(Ticket, Deferred),
    /// Perform the reads of [`Deferred::fetch`] and resume the request, or run it on a thread that may wait.
    Blocking(Deferred),
    /// The coordinator knows a later epoch or a new namespace, which this node should learn
    /// shortly. Run the request again after [`ReplicaExecution::EARLY`].
    Early(Deferred),
}

impl ReplicaExecution {
    /// The delay before retrying a request in the state [`ReplicaExecution::Early`].
    pub const EARLY: Duration = Duration::from_millis(2);

    /// Returns the request if it must run again. It has had no effect so far.
    #[must_use]
    pub const fn queued_request(&self) -> Option<&PeerRequest> {
        match self {
            Self::Reply(_) | Self::Pending(..) => None,
            Self::Behind(_, deferred) | Self::Blocking(deferred) | Self::Early(deferred) => {
                Some(&deferred.request)
            }
        }
    }
}

/// The maximum number of retries of an early request. A node that is still behind after these has
/// lost contact with its cluster.
const EARLY_RETRIES_MAX: u32 = 500;

/// A replica request that must be run again.
#[derive(Debug)]
pub struct Deferred {
    node: Node,
    pub(super) request: PeerRequest,
    /// The number of retries so far because the request's epoch was not yet applied.
    retries: u32,
    fetch: Fetch,
}

impl Deferred {
    /// Describes the request to the scheduler, if it is a read of the bulk class.
    #[must_use]
    pub fn bulk_read(&self) -> Option<Work> {
        self.request.bulk_work().filter(|_| self.request.is_read())
    }

    /// Returns the reads with which the request can proceed, if there are any.
    pub fn fetch(&mut self) -> Option<&mut Fetch> {
        self.fetch.has_reads().then_some(&mut self.fetch)
    }

    /// Continues the request with the blocks that were read. Never waits.
    pub fn resume(self, now: UnixMillis) -> ReplicaExecution {
        self.node
            .replica()
            .serve_with(now, self.request, self.fetch)
    }

    /// Runs the request again and may wait for the disk. Never returns
    /// [`ReplicaExecution::Blocking`].
    pub fn run(self, now: UnixMillis) -> ReplicaExecution {
        let retries = self.retries + 1;
        // The coordinator may be ahead of all replicas. A range read therefore waits for its epochs
        // before it leaves out their partitions.
        if let PeerRequest::Range(range) = &self.request
            && retries <= EARLY_RETRIES_MAX
            && self
                .node
                .view()
                .is_some_and(|view| range.is_ahead_of(&view))
        {
            return ReplicaExecution::Early(Self { retries, ..self });
        }
        match self
            .node
            .replica()
            .serve_from(now, self.request, ReadTier::Disk)
        {
            ReplicaExecution::Early(again) if retries > EARLY_RETRIES_MAX => {
                // INVARIANT hints-1: count the refused hint as dropped. Otherwise its target would not
                // learn that it needs a repair.
                if let PeerRequest::StoreHint(StoreHint {
                    target, partition, ..
                }) = again.request
                {
                    self.node
                        .shared
                        .hints
                        .refuse(HintQueue { target, partition });
                }
                ReplicaExecution::Reply(PeerReply::Failed(Failure::Refused))
            }
            ReplicaExecution::Early(again) => ReplicaExecution::Early(Self { retries, ..again }),
            serving => serving,
        }
    }
}

impl PeerReply {
    /// Returns this response if the write that it depends on succeeded, and a failure otherwise.
    #[must_use]
    pub fn after_write(self, written: Result<(), Error>) -> Self {
        match written {
            Ok(()) => self,
            Err(error) => Self::Failed(error_failure(&error.into())),
        }
    }
}
