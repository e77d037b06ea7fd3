//! Coordinates a client's scan request across replicas.
//!
//! This module starts a [`QuorumScan`] for a validated request and converts its outcome into the
//! client's page, with entries, a signed cursor and, for sets, a causal context.

use std::sync::Arc;

use bytes::Bytes;
use ringwood_control::topology::KeyRange;
use ringwood_env::UnixMillis;
use ringwood_protocol::Time;
use ringwood_protocol::quorum::{Level, ReplicaTargets};
use ringwood_protocol::scheduling::Class;
use ringwood_types::{CausalHistory, ContextToken, NamespaceId, Object, PartitionId, Routing};

use super::scan::{QuorumScan, RangeOutcome, RangeQuery};
use super::{Coordinator, Effect, Tag, doubts};
use crate::cursor::Position;
use crate::error::NodeError;
use crate::eventual::replica::{PeerReply, ReplicaRecord};
use crate::namespace::Namespace;
use crate::node::Node;
use crate::request::context_token;
use crate::request::siblings::context_of_set;
use crate::request::{Page, PageEntry, Reply, Scan};
use crate::validate::ValidatedScan;

/// A validated scan for the replicas of its partitions. Nothing has been sent yet.
#[derive(Debug)]
#[must_use = "the request is not answered yet"]
pub struct PreparedScan {
    node: Node,
    namespace: Arc<Namespace>,
    scan: Scan,
    validated: ValidatedScan,
    level: Level,
    now: UnixMillis,
    /// Restricts the scan to one partition. Such a page has no causal context.
    only: Option<PartitionId>,
}

impl PreparedScan {
    pub(crate) fn new(
        node: Node,
        namespace: Arc<Namespace>,
        (scan, validated): (Scan, ValidatedScan),
        level: Level,
        now: UnixMillis,
    ) -> Self {
        Self {
            node,
            namespace,
            scan,
            validated,
            level,
            now,
            only: None,
        }
    }

    /// Restricts the scan to one partition.
    pub(crate) fn only(self, partition: PartitionId) -> Self {
        let only = Some(partition);
        Self { only, ..self }
    }

    pub(crate) fn node(&self) -> &Node {
        &self.node
    }

    /// Returns the namespace if the scan is bulk work: its page is long, or it seeks in all partitions.
    #[must_use]
    pub fn bulk_namespace(&self) -> Option<NamespaceId> {
        let is_wide = self.only.is_none() && self.namespace.policy().routing == Routing::WholeKey;
        (is_wide || self.scan.limit > Class::SHORT_KEYS_MAX).then(|| self.namespace.id())
    }

    /// Starts the coordinator, which replies by `deadline`.
    #[must_use]
    pub fn begin(self, now: Time, deadline: Time) -> ScanCoordinator {
        let Self {
            node,
            namespace,
            scan,
            validated,
            ..
        } = self;
        let ValidatedScan {
            bounds,
            range,
            at,
            len_max,
        } = validated;
        let store = &node.shared.store;
        let mut partitions = match self.only {
            Some(partition) => vec![partition],
            None => bounds.partitions(store, &namespace),
        };
        partitions.sort_unstable();
        let (lower, upper) = bounds.remaining_after(at.as_ref().map(|at| &at.last[..]));
        let page = RangeQuery {
            me: node.identity().node,
            namespace: namespace.id(),
            ring: *store.ring(),
            routing: namespace.policy().routing,
            level: self.level,
            lower,
            upper,
            reverse: scan.reverse,
            keys_only: scan.keys_only,
            limit: scan.limit,
            len_max,
            now: store.majority.for_reads(self.now),
            deadline,
        };
        let scan = QuorumScan::on(&node, page, &partitions, now)
            .with_skips_max(node.shared.limits.page_skips_max);
        ScanCoordinator {
            has_context: self.only.is_none() && namespace.policy().conflicts.has_sets(),
            node,
            namespace,
            range,
            scan,
        }
    }
}

/// The coordinator of one page of a client's scan.
#[derive(Debug)]
pub struct ScanCoordinator {
    node: Node,
    namespace: Arc<Namespace>,
    /// Hash of the scan's bounds and direction.
    range: u64,
    scan: QuorumScan,
    /// Whether the page gets a causal context for removing set elements.
    has_context: bool,
}

impl ScanCoordinator {
    fn reply(&self, outcome: RangeOutcome) -> Result<Reply, NodeError> {
        let (keys, up_to) = match outcome {
            RangeOutcome::Page { keys, up_to } => (keys, up_to),
            RangeOutcome::Refused(gap) => {
                let failures = self.scan.failures();
                doubts::check_failed(&self.node, &self.namespace, failures, |keys| {
                    self.asks_for(keys)
                })?;
                let level = self.scan.page().level;
                return Err(gap.error((&self.node, &self.namespace), level, self.scan.failures()));
            }
        };
        self.check_doubts(up_to.as_deref())?;
        let shared = &self.node.shared;
        shared.counters.entries_listed.add(keys.len() as u64);
        let context = self.context(&keys)?;
        let entries = keys.into_iter().map(|(key, found)| self.entry(key, &found));
        let at = up_to.map(|last| Position {
            namespace: self.scan.page().namespace,
            range: self.range,
            warm: 0,
            last: last.to_vec(),
        });
        Ok(Reply::Page(Page {
            entries: entries.collect::<Result<_, _>>()?,
            cursor: at.map(|at| at.encode(&shared.identity.secret)),
            context,
        }))
    }

    /// Fails if the page, which ends with the key `last` or with its range, reaches doubtful keys.
    fn check_doubts(&self, last: Option<&[u8]>) -> Result<(), NodeError> {
        let page = self.scan.page();
        doubts::check(&self.node, &self.namespace, page.level, |keys| {
            let is_reached = match last {
                Some(last) if page.reverse => keys.overlaps(last, None),
                last => last.is_none_or(|last| *keys.start <= *last),
            };
            is_reached && self.asks_for(keys)
        })
    }

    fn asks_for(&self, keys: &KeyRange) -> bool {
        let page = self.scan.page();
        keys.overlaps(&page.lower, page.upper.as_deref()) && self.scan.includes(keys.partition)
    }

    /// Returns the causal context of the page, if the namespace stores sets.
    fn context(&self, keys: &[(Bytes, ReplicaRecord)]) -> Result<Option<ContextToken>, NodeError> {
        let Some((first, _)) = keys.first().filter(|_| self.has_context) else {
            return Ok(None);
        };
        let partition = self.scan.page().partition(first);
        let elements = keys
            .iter()
            .map(|(_, found)| Object::decode(&found.record, None));
        let elements = elements.collect::<Result<Vec<_>, _>>();
        let elements = elements.map_err(|cause| NodeError::DamagedRecord { partition, cause })?;
        let secret = &self.node.identity().secret;
        let issue = |past| context_token::issue(secret, &self.namespace, partition, first, past);
        let elements = keys.iter().map(|(key, _)| &key[..]).zip(&elements);
        let context = context_of_set(elements);
        if context.is_none() {
            self.warn_context_withheld(first, keys);
        }
        Ok(context.map(issue))
    }

    /// Warns about a set that is too large for a context. The warnings back off exponentially.
    fn warn_context_withheld(&self, first: &[u8], keys: &[(Bytes, ReplicaRecord)]) {
        let routing = self.namespace.policy().routing;
        let set = routing.group(first);
        // A page that spans several sets does not need a context.
        if keys.iter().any(|(key, _)| routing.group(key) != set) {
            return;
        }
        let withheld = &self.node.shared.counters.contexts_withheld;
        withheld.add(1);
        if withheld.get().is_power_of_two() {
            tracing::warn!(
                namespace = %self.namespace.name(), set = %set.escape_ascii(), elements = keys.len(), limit = CausalHistory::DOTS_MAX,
                "a set has too many versions for one causal context, so a removal can also remove concurrent additions; read it in smaller pages with `limit`"
            );
        }
    }

    fn entry(&self, key: Bytes, found: &ReplicaRecord) -> Result<PageEntry, NodeError> {
        let page = self.scan.page();
        let siblings = Vec::new();
        if page.keys_only {
            let entry = None;
            return Ok(PageEntry {
                key,
                entry,
                siblings,
            });
        }
        let location = (&*self.namespace, page.partition(&key));
        let stored = (found.record.clone(), found.deadline);
        PageEntry::decode(
            &self.node.identity().secret,
            location,
            key,
            stored,
            page.now,
        )
    }
}

impl Coordinator for ScanCoordinator {
    type Outcome = Result<Reply, NodeError>;

    fn on_reply(&mut self, now: Time, tag: Tag, reply: PeerReply) {
        self.scan.on_reply(now, tag, reply);
    }

    fn wake(&mut self, now: Time) {
        self.scan.wake(now);
    }

    fn on_renewed(&mut self, now: Time, partition: PartitionId, targets: ReplicaTargets) {
        self.scan.on_renewed(now, partition, targets);
    }

    fn on_abandoned(&mut self, now: Time) {
        self.scan.on_abandoned(now);
    }

    fn poll_effect(&mut self) -> Option<Effect<Self::Outcome>> {
        let effect = self.scan.poll_effect()?;
        Some(effect.map(|outcome| self.reply(outcome)))
    }

    fn next_deadline(&self) -> Option<Time> {
        self.scan.next_deadline()
    }

    fn bytes_held(&self) -> usize {
        self.scan.bytes_held()
    }
}
