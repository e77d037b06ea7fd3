//! Plans requests with the lane's latest layout, and again after a split.
//!
//! A cursor or a token from another node may name a shard that this node's view lacks. Such a request
//! is *deferred* until the view has the shard, and fails with a retryable error at its deadline.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ringwood_control::topology::GroupId;
use ringwood_protocol::Time;
use ringwood_types::NamespaceId;

use super::watches::Caller;
use super::{Clients, Running, group_of};
use crate::client::{Client, Layout, Request, ScanRequest};
use crate::driver::calls::Calls;
use crate::driver::interface::{ClientId, ClientRequest, Configuration, NamespaceOptions};
use crate::model::{Error, ReadMode, Revision, ShardId};
use crate::shard::ShardResponse;

/// How long scans use the revision of a range shard that they skip. A watch from such a scan may repeat
/// the changes of this period.
const REVISION_AGE_MAX: Duration = Duration::from_secs(10);
/// The period is also at most the history divided by this, so that the watch can still start.
const HISTORY_SHARE: u32 = 8;

/// The lane's knowledge of the namespaces that have split.
#[derive(Debug, Default)]
pub(super) struct Splits {
    namespaces: BTreeMap<NamespaceId, NamespaceOptions>,
    deferred: BTreeMap<ClientId, ClientRequest>,
    /// The revisions that range shards have returned to scans, and the times of those responses.
    revisions: BTreeMap<(GroupId, Freshness), (Revision, Time)>,
}

/// Keeps the revision of a lagging replica away from linearizable scans, since the history after it
/// may be gone.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Freshness {
    Current,
    Stale,
}

impl Clients {
    /// Adopts the splits of a new view, and starts the requests that have waited for it.
    pub(in crate::driver) fn follow(
        &mut self,
        now: Time,
        configuration: &Configuration,
        calls: &mut Calls,
    ) {
        let namespaces = configuration.namespaces.iter();
        let split = namespaces.filter(|(_, one)| one.sharding.table().is_some());
        self.splits.namespaces = split.map(|(&id, one)| (id, one.clone())).collect();
        self.splits.revisions.clear();
        for id in Vec::from_iter(self.splits.deferred.keys().copied()) {
            if let Some(request) = self.take_deferred(id) {
                self.plan(now, request, calls);
            }
        }
    }

    /// Starts any request, or defers it.
    #[inline(never)]
    pub(super) fn plan(&mut self, now: Time, mut request: ClientRequest, calls: &mut Calls) {
        let (id, namespace, deadline) = (request.id, request.layout.namespace, request.deadline);
        let mut age_max = REVISION_AGE_MAX;
        if let Some(options) = self.splits.namespaces.get(&namespace) {
            request.layout.follow(&options.sharding);
            if !options.history.is_zero() {
                age_max = age_max.min(options.history / HISTORY_SHARE);
            }
        }
        if let Some(revision) = request.layout.unknown_revision(&request.request) {
            return self.defer(request, revision, calls);
        }
        let ClientRequest {
            layout,
            request,
            durability,
            on_outage,
            ..
        } = request;
        let reports = match request {
            Request::Watch(watch) => {
                return self.start_watch(
                    now,
                    Caller {
                        id,
                        layout,
                        deadline,
                    },
                    watch,
                    calls,
                );
            }
            Request::Scan(ScanRequest {
                mode,
                cursor: None,
                snapshot: false,
                ..
            }) if layout.sharding.is_ranged() => match mode {
                ReadMode::Stale { .. } => Some(Freshness::Stale),
                ReadMode::Leader | ReadMode::Follower => Some(Freshness::Current),
            },
            _ => None,
        };
        let mut running = match Client::start(now, &layout, request, deadline, &mut self.new_calls)
        {
            Ok(client) => Running::new(client, namespace, deadline, durability, on_outage),
            Err(error) => return self.outcomes.push((id, Err(error))),
        };
        if let Some(freshness) = reports {
            running.reports = reports;
            running.client.assume(|shard| {
                let &(revision, at) = self
                    .splits
                    .revisions
                    .get(&(group_of(namespace, shard), freshness))?;
                (now.since(at) < age_max).then_some(revision)
            });
        }
        self.run(id, running, calls);
    }

    /// Restarts a forwarded request whose shard has split. One that names its shard fails instead.
    #[cold]
    pub(super) fn plan_again(&mut self, now: Time, id: ClientId, calls: &mut Calls) {
        let request = calls.moved.remove(&id).and_then(|call| {
            let namespace = call.group.namespace;
            let sharding = self.splits.namespaces.get(&namespace)?.sharding.clone();
            let layout = Layout {
                namespace,
                sharding,
            };
            let request = Request::movable(Arc::unwrap_or_clone(call.request))?;
            Some(ClientRequest {
                id,
                home: layout.home_of(&request),
                layout,
                request,
                durability: call.durability,
                deadline: call.deadline,
                on_outage: call.on_outage,
            })
        });
        match request {
            Some(request) => self.plan(now, request, calls),
            None => self.outcomes.push((id, Err(Error::Moved))),
        }
    }

    pub(super) fn take_deferred(&mut self, id: ClientId) -> Option<ClientRequest> {
        let request = self.splits.deferred.remove(&id)?;
        self.timers.remove(&(request.deadline, id));
        Some(request)
    }

    /// Defers a request that names an unknown shard at `revision`. A child has a later generation than its
    /// parent, so a shard that is older than all present ones was lost in a recovery and will not appear.
    fn defer(&mut self, request: ClientRequest, revision: Revision, calls: &Calls) {
        let groups = calls.groups.serving(request.layout.namespace);
        let oldest = groups.map(|group| group.generation.get()).min();
        if let Some(oldest) = oldest.filter(|&oldest| revision.generation() <= oldest) {
            let error = match request.request {
                Request::Watch(_) => Error::HistoryCompacted {
                    floor: Revision::start_of(oldest),
                },
                Request::Pinned { .. } => Error::PinLost,
                _ => Error::bad_cursor(
                    "the cursor names a shard that no longer exists; start again without it",
                ),
            };
            return self.outcomes.push((request.id, Err(error)));
        }
        self.timers.insert((request.deadline, request.id));
        self.splits.deferred.insert(request.id, request);
    }
}

impl Splits {
    /// Inspects the result of a call before its client gets it.
    pub(super) fn observe(
        &mut self,
        now: Time,
        running: &mut Running,
        shard: ShardId,
        result: &Result<ShardResponse, Error>,
    ) {
        if let Some(options) = self.namespaces.get(&running.namespace) {
            running.client.follow(&options.sharding);
        }
        if let (Some(freshness), Ok(ShardResponse::Page { page })) = (running.reports, result) {
            let group = group_of(running.namespace, shard);
            self.revisions
                .insert((group, freshness), (page.revision, now));
        }
    }
}
