//! The slow log of one node, and the messages with which another node reads it.
//!
//! ```text
//! SlowLogRequest  limit u16 | optional namespace u32 | optional token varint | optional node u64
//! SlowLogReport   now varint | list of entries | list of slow syncs | the sender of each entry
//! ```
//! The senders are omitted if none is known, which is the form that protocols before 15 read.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Mutex, MutexGuard, PoisonError};

use ringwood_types::{NamespaceId, NodeId};
use ringwood_wire::{Encoded, Kind, Reader, RpcRequest, Writer, encoded_fields};

use super::entry::{Entry, Period, Sender};
use crate::auth::{Principal, Role};

/// The most recent slow requests.
#[derive(Default)]
pub(crate) struct SlowLog {
    entries: Mutex<Entries>,
    total: AtomicU64,
}

#[derive(Default)]
struct Entries {
    /// Newest first.
    list: VecDeque<Entry>,
    /// The number of entries of each namespace that has any.
    counts: BTreeMap<Option<NamespaceId>, usize>,
}

/// Selects entries of a slow log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SlowLogRequest {
    limit: u16,
    namespace: Option<NamespaceId>,
    token: Option<u64>,
    /// Selects the entries of one node. The others report only their slow syncs.
    pub node: Option<NodeId>,
}

/// One node's part of the cluster's slow log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SlowLogReport {
    /// The time of the report, on the clock of its periods.
    pub(super) now: u64,
    pub(super) entries: Vec<Entry>,
    /// Oldest first.
    pub(super) slow_syncs: Vec<Period>,
}

impl SlowLog {
    /// Adds an entry, and keeps `len_max` entries at most. The namespace with the most entries loses
    /// its oldest one, so that a heavy tenant does not displace the requests that it has delayed.
    pub(super) fn push(&self, mut entry: Entry, len_max: usize) {
        let Entries { list, counts } = &mut *self.lock();
        entry.serial = self.total.fetch_add(1, Relaxed);
        *counts.entry(entry.namespace).or_default() += 1;
        list.push_front(entry);
        if list.len() > len_max {
            let most = counts.values().max();
            let oldest = list
                .iter()
                .rposition(|one| counts.get(&one.namespace) == most);
            if let Some(evicted) = oldest.and_then(|at| list.remove(at)) {
                counts
                    .entry(evicted.namespace)
                    .and_modify(|count| *count -= 1);
                counts.retain(|_, count| *count > 0);
            }
        }
    }

    /// Returns the newest entries that both `request` and `is_wanted` select.
    pub(crate) fn newest(
        &self,
        request: SlowLogRequest,
        is_wanted: fn(&Entry) -> bool,
    ) -> Vec<Entry> {
        let entries = &self.lock().list;
        let selected = entries
            .iter()
            .filter(|entry| request.selects(entry) && is_wanted(entry));
        let limit = usize::from(request.limit).min(SlowLogReport::ENTRIES_MAX);
        selected.take(limit).cloned().collect()
    }

    /// Counts those entries, without a limit.
    pub(crate) fn count(&self, request: SlowLogRequest, is_wanted: fn(&Entry) -> bool) -> usize {
        let is_counted = |entry: &&Entry| request.selects(entry) && is_wanted(entry);
        self.lock().list.iter().filter(is_counted).count()
    }

    pub(crate) fn remove(&self, is_removed: fn(&Entry) -> bool) {
        let Entries { list, counts } = &mut *self.lock();
        list.retain(|entry| !is_removed(entry));
        counts.clear();
        for entry in list {
            *counts.entry(entry.namespace).or_default() += 1;
        }
    }

    /// Returns the number of entries that were ever added.
    pub(super) fn total(&self) -> u64 {
        self.total.load(Relaxed)
    }

    fn lock(&self) -> MutexGuard<'_, Entries> {
        self.entries.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl SlowLogRequest {
    /// Selects the entries that an authenticated `principal` may see. An administrator or a monitor
    /// sees all requests in its namespaces. Any other token, and any with a prefix, sees its own.
    /// The namespace of a scope takes precedence over `namespace`.
    pub fn new(principal: &Principal, namespace: Option<NamespaceId>, limit: usize) -> Self {
        let scope = match principal {
            Principal::Issued { token, .. } => token.scope.as_ref(),
            _ => None,
        };
        let sees_others = matches!(principal.role(), Some(Role::Admin | Role::Monitor))
            && principal.prefix_scope().is_none();
        Self {
            limit: limit.try_into().unwrap_or(u16::MAX),
            namespace: scope.map(|scope| scope.namespace_id).or(namespace),
            token: (!sees_others).then(|| token_of(principal).unwrap_or(0)),
            node: None,
        }
    }

    fn selects(self, entry: &Entry) -> bool {
        (self.namespace.is_none() || self.namespace == entry.namespace)
            && (self.token.is_none() || self.token == entry.token)
            && self.node.is_none_or(|node| node == entry.node)
    }
}

impl SlowLogReport {
    /// The most entries that one request returns.
    pub const ENTRIES_MAX: usize = 1000;

    /// Returns the newest `limit` entries of all nodes, with the slow syncs of their replicas.
    ///
    /// The reports were requested at the same moment, which relates their clocks to each other.
    pub fn merge(reports: &BTreeMap<NodeId, Self>, limit: usize) -> Vec<Entry> {
        let all = reports
            .values()
            .flat_map(|one| one.entries.iter().map(|entry| (one.now, entry)));
        let mut all = Vec::from_iter(all);
        all.sort_by_key(|(_, entry)| Reverse(entry.unix_us));
        let complete = |(now, entry): (u64, &Entry)| {
            let mut entry = entry.clone();
            let mut peers = BTreeSet::from_iter(entry.steps.iter().map(|step| step.node));
            peers.remove(&entry.node);
            for (&peer, report) in peers.iter().filter_map(|peer| reports.get_key_value(peer)) {
                entry.blame_disk(peer, &report.slow_syncs_at(now));
            }
            entry
        };
        all.into_iter().take(limit).map(complete).collect()
    }

    fn has_senders(&self) -> bool {
        self.entries
            .iter()
            .any(|entry| entry.sender != Sender::default())
    }

    /// Converts the slow syncs to a clock that showed `now` at the time of this report.
    fn slow_syncs_at(&self, now: u64) -> Vec<Period> {
        let time = |time: u64| now.saturating_sub(self.now.saturating_sub(time));
        let convert = |sync: &Period| Period {
            start: time(sync.start),
            end: time(sync.end),
        };
        self.slow_syncs.iter().map(convert).collect()
    }
}

/// Identifies an issued token by the start of its hash, because a later token can reuse its name.
pub(super) fn token_of(principal: &Principal) -> Option<u64> {
    match principal {
        Principal::Issued { token, .. } => {
            token.hash.0.first_chunk().copied().map(u64::from_be_bytes)
        }
        _ => None,
    }
}

encoded_fields!(SlowLogRequest {
    limit,
    namespace,
    token,
    node
});

impl Encoded for SlowLogReport {
    fn write(&self, to: &mut Writer) {
        self.now.write(to);
        self.entries.write(to);
        self.slow_syncs.write(to);
        if self.has_senders() {
            self.entries.iter().for_each(|entry| entry.sender.write(to));
        }
    }

    fn read(from: &mut Reader<'_>) -> Option<Self> {
        let mut report = Self {
            now: Encoded::read(from)?,
            entries: Encoded::read(from)?,
            slow_syncs: Encoded::read(from)?,
        };
        if from.is_empty() {
            return Some(report);
        }
        for entry in &mut report.entries {
            entry.sender = Sender::read(from)?;
        }
        report.has_senders().then_some(report)
    }
}

impl RpcRequest for SlowLogRequest {
    type Answer = SlowLogReport;
    const KIND: Kind = Kind::SlowLogRequest;
    const ANSWER: Kind = Kind::SlowLogReport;
}

#[cfg(test)]
mod tests {
    use super::super::entry::tests::{cause, put};
    use super::*;
    use crate::waits::WaitKind;

    #[test]
    fn log_keeps_its_newest_entries_and_those_of_a_quiet_namespace() {
        let log = SlowLog::default();
        let namespace = Some(NamespaceId::new(1));
        log.push(
            Entry {
                namespace,
                ..put(&[])
            },
            3,
        );
        (0..10).for_each(|_| log.push(put(&[]), 3));
        let kept = log.newest(SlowLogRequest::new(&Principal::Anonymous, None, 50), |_| {
            true
        });
        assert!(kept.iter().map(|entry| entry.serial).eq([10, 9, 0]));
    }

    #[test]
    fn slow_sync_of_a_peer_is_matched_across_clocks() {
        for (peer_now, kind) in [(7500, WaitKind::Disk), (7700, WaitKind::Replica)] {
            let entries = vec![put(&[(WaitKind::Replica, 2, 0, 99)])];
            let slow_syncs = vec![Period {
                start: 7005,
                end: 7095,
            }];
            let reports = BTreeMap::from([
                (
                    NodeId::new(1),
                    SlowLogReport {
                        now: 500,
                        entries,
                        slow_syncs: Vec::new(),
                    },
                ),
                (
                    NodeId::new(2),
                    SlowLogReport {
                        now: peer_now,
                        entries: Vec::new(),
                        slow_syncs,
                    },
                ),
            ]);
            assert_eq!(
                cause(&SlowLogReport::merge(&reports, 1)[0]),
                Some((kind, 2))
            );
        }
    }

    #[test]
    fn senders_follow_the_report_that_earlier_protocols_read() {
        let mut report = SlowLogReport {
            now: 1,
            entries: vec![put(&[]); 2],
            slow_syncs: Vec::new(),
        };
        let earlier = report.to_vec();
        report.entries[1].sender.principal = Some("billing".into());
        let bytes = report.to_vec();
        assert!(bytes.starts_with(&earlier));
        assert_eq!(SlowLogReport::decode(&bytes), Ok(report));
    }

    #[test]
    fn report_round_trips_and_a_truncated_one_is_rejected() {
        let entries = vec![put(&WaitKind::ALL.map(|kind| (kind, 2, 0, u64::MAX)))];
        let report = SlowLogReport {
            now: 1,
            entries,
            slow_syncs: Vec::new(),
        };
        let bytes = report.to_vec();
        assert_eq!(SlowLogReport::decode(&bytes), Ok(report));
        assert!((0..bytes.len()).all(|len| SlowLogReport::decode(&bytes[..len]).is_err()));
    }
}
