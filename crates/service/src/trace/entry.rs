//! [`Entry`]: the record of one request, and the rules that name the cause of its delay.
//!
//! A coordinator sees only that a replica was late. The replica's engine knows when its syncs were
//! slow. Where the two periods overlap, the write has waited for that node's disk.

use std::collections::BTreeMap;

use ringwood_api::error::Code;
use ringwood_api::json::{RequestTrace, TraceStep};
use ringwood_node::Node;
use ringwood_types::{NamespaceId, NodeId};
use ringwood_wire::{Encoded, Reader, Writer, encoded_fields};

use crate::auth::Principal;
use crate::context::Caller;
use crate::waits::WaitKind;

/// One request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The number of earlier entries in the node's slow log.
    pub(crate) serial: u64,
    pub(super) node: NodeId,
    /// The arrival, in microseconds since the Unix epoch.
    pub(super) unix_us: u64,
    pub(super) period: Period,
    pub(super) request_id: String,
    pub(super) trace_id: Option<u128>,
    pub(crate) protocol: String,
    pub(super) operation: String,
    pub(super) is_write: bool,
    pub(super) namespace: Option<NamespaceId>,
    /// Identifies the issued token of the request. No client sees it.
    pub(super) token: Option<u64>,
    pub(super) error: Option<String>,
    pub(super) steps: Vec<Step>,
    /// A report encodes the senders after all entries.
    pub(super) sender: Sender,
}

/// The client that sent a request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Sender {
    pub(super) address: Option<String>,
    /// The name of its token.
    pub(super) principal: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Step {
    pub(super) kind: WaitKind,
    pub(super) node: NodeId,
    pub(super) period: Period,
    pub(super) is_unanswered: bool,
}

/// A span of time, in microseconds on the monotonic clock of one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Period {
    pub(super) start: u64,
    pub(super) end: u64,
}

impl Entry {
    /// Adds a `disk` step to each wait of a write for `node` that overlaps its `slow_syncs`. They are
    /// in the order of time.
    pub(super) fn blame_disk(&mut self, node: NodeId, slow_syncs: &[Period]) {
        if !self.is_write {
            return;
        }
        let is_call = |step: &Step| matches!(step.kind, WaitKind::Leader | WaitKind::Replica);
        let mut calls = Vec::from_iter(self.steps.iter().copied().filter(is_call));
        if calls.is_empty() {
            // A standalone write does not time its wait for the log, which is its last one.
            let ends = self.steps.iter().map(|step| step.period.end);
            let start = ends.fold(self.period.start, u64::max);
            calls.push(Step {
                kind: WaitKind::Replica,
                node: self.node,
                period: Period {
                    start,
                    ..self.period
                },
                is_unanswered: false,
            });
        }
        for call in calls.into_iter().filter(|call| call.node == node) {
            let first = slow_syncs.partition_point(|sync| sync.end <= call.period.start);
            let overlaps = slow_syncs[first..]
                .iter()
                .map_while(|sync| sync.overlap(call.period));
            // One step has the total length of these syncs, so that an entry stays small.
            let total = overlaps.reduce(|sum, next| Period {
                end: sum.end.saturating_add(next.length()),
                ..sum
            });
            let kind = WaitKind::Disk;
            self.steps.extend(total.map(|period| Step {
                kind,
                period,
                ..call
            }));
        }
    }

    /// Returns the form for clients, with the names that `node` knows.
    pub fn describe(&self, node: &Node) -> RequestTrace {
        let view = node.view();
        let name = |id| match view.as_ref().and_then(|view| view.node(id)) {
            Some(known) => known.name.clone(),
            None => format!("node-{id}"),
        };
        let mut steps = Vec::from_iter(self.steps.iter().map(|step| TraceStep {
            kind: step.kind.name().to_owned(),
            node: name(step.node),
            start_us: step.period.start.saturating_sub(self.period.start),
            duration_us: step.period.length(),
            unanswered: step.is_unanswered,
        }));
        steps.sort_by_key(|step| step.start_us);
        let namespace = self
            .namespace
            .and_then(|id| node.namespace_admin().by_id(id));
        RequestTrace {
            node: name(self.node),
            started_at: self.unix_us / 1000,
            request_id: self.request_id.clone(),
            trace_id: self.trace_id.map(|id| format!("{id:032x}")),
            protocol: self.protocol.clone(),
            client: self.sender.address.clone(),
            principal: self.sender.principal.clone(),
            operation: self.operation.clone(),
            namespace: namespace.map(|one| one.name().to_owned()),
            error: self.error.clone(),
            duration_us: self.period.length(),
            cause: match self.cause() {
                Some((kind @ (WaitKind::Election | WaitKind::Shard), _)) => kind.name().to_owned(),
                Some((kind, node)) => format!("{} {}", kind.name(), name(node)),
                None => "other".to_owned(),
            },
            steps,
        }
    }

    /// Chooses among the subjects with at least two thirds of the longest total wait. Returns `None`
    /// if more time than that has passed outside all steps.
    fn cause(&self) -> Option<(WaitKind, NodeId)> {
        let mut totals = BTreeMap::<_, (u64, bool)>::new();
        for step in &self.steps {
            let (total, is_unanswered) = totals.entry((step.kind, step.node)).or_default();
            *total = total.saturating_add(step.period.length());
            *is_unanswered |= step.is_unanswered;
        }
        let longest = totals.values().map(|&(total, _)| total).max()?;
        let candidates = totals
            .into_iter()
            .filter(|(_, (total, _))| *total >= longest / 3 * 2);
        let code = self.error.as_deref().and_then(Code::from_name);
        let has_failed = code.is_some_and(|code| code.status() >= 500);
        // A success did not need a silent replica. A leader's time includes that of its followers,
        // and a replica's time includes that of its disk.
        let cause = candidates.max_by_key(|&((kind, _), (total, is_unanswered))| {
            (
                kind > WaitKind::Leader && is_unanswered == has_failed,
                kind.max(WaitKind::Leader),
                total,
            )
        });
        cause
            .map(|(subject, _)| subject)
            .filter(|_| longest >= self.unexplained())
    }

    /// Returns the time that no step covers.
    fn unexplained(&self) -> u64 {
        let mut periods = Vec::from_iter(self.steps.iter().map(|step| step.period));
        periods.sort_unstable();
        let (mut left, mut reached) = (self.period.length(), 0);
        for Period { start, end } in periods {
            left = left.saturating_sub(end.saturating_sub(start.max(reached)));
            reached = end.max(reached);
        }
        left
    }
}

impl Sender {
    pub(super) fn of(caller: &Caller) -> Self {
        Self {
            address: caller.address.map(|address| address.to_string()),
            principal: match &caller.principal {
                Principal::Anonymous => None,
                principal => principal.name().map(Into::into),
            },
        }
    }
}

impl Period {
    pub(super) fn overlap(self, other: Self) -> Option<Self> {
        let (start, end) = (self.start.max(other.start), self.end.min(other.end));
        (start < end).then_some(Self { start, end })
    }

    const fn length(self) -> u64 {
        self.end.saturating_sub(self.start)
    }
}

encoded_fields!(Entry {
    serial,
    node,
    unix_us,
    period,
    request_id,
    trace_id,
    protocol,
    operation,
    is_write,
    namespace,
    token,
    error,
    steps
} without { sender: Sender::default() });
encoded_fields!(Sender { address, principal });
encoded_fields!(Step {
    kind,
    node,
    period,
    is_unanswered
});
encoded_fields!(Period { start, end });

impl Encoded for WaitKind {
    fn write(&self, to: &mut Writer) {
        to.u8(*self as u8);
    }

    fn read(from: &mut Reader<'_>) -> Option<Self> {
        Self::ALL.get(usize::from(from.u8()?)).copied()
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::WaitKind::{Client, Disk, Leader, Queue, Replica};
    use super::*;

    /// Returns a put on node 1 from the time 0 to 100. A step is its kind, node, start and end.
    pub(in crate::trace) fn put(steps: &[(WaitKind, u64, u64, u64)]) -> Entry {
        let step = |&(kind, node, start, end)| Step {
            kind,
            node: NodeId::new(node),
            period: Period { start, end },
            is_unanswered: false,
        };
        Entry {
            serial: 0,
            node: NodeId::new(1),
            unix_us: 0,
            period: Period { start: 0, end: 100 },
            request_id: "id".into(),
            trace_id: None,
            protocol: "http".into(),
            operation: "put".into(),
            is_write: true,
            namespace: None,
            token: None,
            error: None,
            steps: steps.iter().map(step).collect(),
            sender: Sender::default(),
        }
    }

    pub(in crate::trace) fn cause(entry: &Entry) -> Option<(WaitKind, u64)> {
        entry.cause().map(|(kind, node)| (kind, node.get()))
    }

    #[test]
    fn cause_is_the_most_specific_of_the_long_waits() {
        assert_eq!(
            cause(&put(&[(Queue, 1, 0, 70), (Replica, 2, 70, 99)])),
            Some((Queue, 1))
        );
        assert_eq!(
            cause(&put(&[(Leader, 1, 0, 99), (Replica, 2, 5, 90)])),
            Some((Replica, 2))
        );
        assert_eq!(
            cause(&put(&[(Replica, 2, 0, 40), (Replica, 3, 0, 40)])),
            None
        );
    }

    #[test]
    fn silent_replica_is_not_blamed_for_a_quorum_that_was_slow_without_it() {
        let mut entry = put(&[(Replica, 2, 0, 99), (Replica, 3, 0, 99)]);
        entry.steps[1].is_unanswered = true;
        assert_eq!(cause(&entry), Some((Replica, 2)));
        entry.error = Some("KEY_NOT_FOUND".into());
        assert_eq!(cause(&entry), Some((Replica, 2)));
        entry.error = Some("UNAVAILABLE".into());
        assert_eq!(cause(&entry), Some((Replica, 3)));
    }

    #[test]
    fn follower_that_was_silent_until_the_end_is_blamed_before_its_leader() {
        let mut entry = put(&[(Leader, 1, 0, 99), (Replica, 3, 0, 99)]);
        entry.steps[1].is_unanswered = true;
        assert_eq!(cause(&entry), Some((Replica, 3)));
    }

    #[test]
    fn slow_disk_is_blamed_only_while_a_write_waited_for_its_node() {
        let blamed = |mut entry: Entry| {
            let syncs = [(0, 40), (41, 200)].map(|(start, end)| Period { start, end });
            entry.blame_disk(NodeId::new(1), &syncs);
            cause(&entry)
        };
        assert_eq!(blamed(put(&[])), Some((Disk, 1)));
        assert_eq!(blamed(put(&[(Leader, 1, 0, 99)])), Some((Disk, 1)));
        assert_eq!(blamed(put(&[(Leader, 2, 0, 99)])), Some((Leader, 2)));
        assert_eq!(blamed(put(&[(Client, 1, 0, 80)])), Some((Client, 1)));
        assert_eq!(
            blamed(Entry {
                is_write: false,
                ..put(&[])
            }),
            None
        );
    }
}
