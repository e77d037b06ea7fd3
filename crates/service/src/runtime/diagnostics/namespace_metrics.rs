//! The metrics of data requests by namespace, with a bounded number of labels.
//!
//! A node has [`LABELS`] slots of counters, and one more for all other namespaces. A namespace takes
//! a free slot with its first request. It loses the slot when it is dropped, or when it has been idle
//! for ten minutes and no slot is free.
//!
//! A request finds its slot in a table that is indexed by the low bits of the namespace id, without
//! a lock or a hash. Ids are consecutive, so two active namespaces rarely share an entry. The second
//! one then counts among the others.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use ringwood_api::error::Code;
use ringwood_env::Striped;
use ringwood_node::Node;
use ringwood_types::NamespaceId;

use crate::context::{Caller, Protocol};
use crate::telemetry::history::RequestCounts;
use crate::telemetry::{Histogram, Page, label};

/// The most namespaces that have their own label.
const LABELS: usize = 64;
/// The label of all other namespaces. It is not a valid name.
const OTHER: &str = "(other)";
const TABLE_LEN: usize = 4096;
/// An entry of the table that matches no id.
const VACANT: u64 = u64::MAX;
/// Ten minutes, in calls of [`NamespaceMetrics::sample`].
const IDLE_SAMPLES: u32 = 300;
const PROTOCOLS: [Protocol; 4] = [
    Protocol::Http,
    Protocol::Grpc,
    Protocol::Redis,
    Protocol::Etcd,
];
const RESULTS: [&str; 3] = ["ok", "rejected", "failed"];
const KINDS: [&str; 2] = ["read", "write"];

type Names = BTreeMap<NamespaceId, String>;

/// The counters of one node.
pub(crate) struct NamespaceMetrics {
    /// Each entry is `id << 8 | slot`.
    table: Box<[AtomicU64; TABLE_LEN]>,
    slots: [Striped<Counters>; LABELS + 1],
    owners: Mutex<[Option<Owner>; LABELS]>,
    is_full: AtomicBool,
}

#[derive(Default)]
struct Counters {
    requests: [[[AtomicU64; KINDS.len()]; RESULTS.len()]; PROTOCOLS.len()],
    latency: Histogram,
}

/// The namespace that uses a slot.
#[derive(Clone, Copy)]
struct Owner {
    id: NamespaceId,
    /// The number of requests at the latest sample.
    requests: u64,
    idle_samples: u32,
}

impl Default for NamespaceMetrics {
    fn default() -> Self {
        Self {
            table: Box::new([const { AtomicU64::new(VACANT) }; TABLE_LEN]),
            slots: std::array::from_fn(|_| Striped::default()),
            owners: Mutex::new([None; LABELS]),
            is_full: AtomicBool::new(false),
        }
    }
}

impl NamespaceMetrics {
    /// Records reads and writes that ended together, if `caller` has looked up a namespace.
    #[inline]
    pub(crate) fn record(
        &self,
        caller: &Caller,
        reads_and_writes: [usize; 2],
        error: Option<Code>,
        took: Duration,
    ) {
        let Some(id) = caller.namespace() else { return };
        let protocol = match caller.protocol {
            Protocol::Http => 0,
            Protocol::Grpc => 1,
            Protocol::Redis => 2,
            Protocol::Etcd => 3,
            Protocol::Internal => return,
        };
        let result = match error {
            None | Some(Code::KeyNotFound) => 0,
            Some(code) => 1 + usize::from(code.status() >= 500),
        };
        let counters = self.slots[self.find(id).unwrap_or_else(|| self.claim(id))].own();
        for (counter, count) in counters.requests[protocol][result]
            .iter()
            .zip(reads_and_writes)
        {
            if count > 0 {
                counter.fetch_add(count as u64, Relaxed);
            }
        }
        counters.latency.add(took);
    }

    /// Frees the slots that are no longer needed, and returns the totals of each label.
    pub(crate) fn sample(&self, node: &Node) -> BTreeMap<String, RequestCounts> {
        let labels = self.labels(self.sweep(|| names(node))).into_iter();
        labels.map(|(name, slot)| (name, totals(slot))).collect()
    }

    /// Appends the metrics to `page`.
    pub(crate) fn render(&self, node: &Node, page: &mut Page) {
        let labels = self.labels(names(node));
        page.family(
            "ringwood_namespace_requests_total",
            "counter",
            "Data requests and Redis data commands that this node coordinated. The result is `ok` \
             (also for a missing key), `rejected` (4xx) or `failed` (5xx). Up to 64 namespaces have \
             their own label, and the rest share `(other)`.",
        );
        for (name, slot) in &labels {
            let namespace = label("namespace", name);
            for ([protocol, result, kind], count) in cells(slot).filter(|&(_, count)| count > 0) {
                let labels = format!(
                    "{namespace},protocol=\"{protocol}\",kind=\"{kind}\",result=\"{result}\""
                );
                page.sample("", &labels, count);
            }
        }
        page.family(
            "ringwood_namespace_request_duration_seconds",
            "histogram",
            "Time until the response to a data request is ready. Redis commands that run together count once.",
        );
        for (name, slot) in &labels {
            Histogram::render(
                &slot.all().map(|one| &one.latency),
                &label("namespace", name),
                page,
            );
        }
    }

    #[inline]
    fn entry(&self, id: NamespaceId) -> &AtomicU64 {
        &self.table[id.get() as usize % TABLE_LEN]
    }

    /// Returns the slot of a namespace, or `None` if it can claim one.
    #[inline]
    fn find(&self, id: NamespaceId) -> Option<usize> {
        match self.entry(id).load(Relaxed) {
            entry if entry >> 8 == u64::from(id.get()) => Some((entry & 0xff) as usize),
            VACANT if !self.is_full.load(Relaxed) => None,
            _ => Some(LABELS),
        }
    }

    #[cold]
    fn claim(&self, id: NamespaceId) -> usize {
        let mut owners = self.owners();
        // Another thread may have claimed a slot meanwhile.
        let (None, Some(slot)) = (self.find(id), owners.iter().position(Option::is_none)) else {
            return self.find(id).unwrap_or(LABELS);
        };
        owners[slot] = Some(Owner {
            id,
            requests: 0,
            idle_samples: 0,
        });
        self.entry(id)
            .store((u64::from(id.get()) << 8) | slot as u64, Relaxed);
        self.is_full
            .store(owners.iter().all(Option::is_some), Relaxed);
        slot
    }

    /// Reads `names` under the lock, so that they include every namespace that has claimed a slot.
    fn sweep(&self, names: impl FnOnce() -> Names) -> Names {
        let mut owners = self.owners();
        let names = names();
        for (place, slot) in owners.iter_mut().zip(&self.slots) {
            let Some(owner) = place else { continue };
            let requests: u64 = cells(slot).map(|(_, count)| count).sum();
            owner.idle_samples = match requests == owner.requests {
                true => owner.idle_samples.saturating_add(1),
                false => 0,
            };
            owner.requests = requests;
            if !names.contains_key(&owner.id)
                || (owner.idle_samples >= IDLE_SAMPLES && self.is_full.load(Relaxed))
            {
                self.entry(owner.id).store(VACANT, Relaxed);
                self.is_full.store(false, Relaxed);
                *place = None;
                for stripe in slot.all() {
                    stripe.latency.clear();
                    (stripe.requests.iter().flatten().flatten())
                        .for_each(|one| one.store(0, Relaxed));
                }
            }
        }
        names
    }

    fn labels(&self, mut names: Names) -> BTreeMap<String, &Striped<Counters>> {
        let owners = *self.owners();
        let owned = owners.into_iter().zip(&self.slots);
        let named = owned.filter_map(|(owner, slot)| Some((names.remove(&owner?.id)?, slot)));
        named
            .chain([(OTHER.to_owned(), &self.slots[LABELS])])
            .collect()
    }

    fn owners(&self) -> MutexGuard<'_, [Option<Owner>; LABELS]> {
        self.owners.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn names(node: &Node) -> Names {
    let all = node.namespace_admin().all().into_iter();
    all.map(|one| (one.id(), one.name().to_owned())).collect()
}

/// Returns the number of requests with each protocol, result and kind.
fn cells(slot: &Striped<Counters>) -> impl Iterator<Item = ([&'static str; 3], u64)> {
    let labels =
        PROTOCOLS.map(|one| RESULTS.map(|result| KINDS.map(|kind| [one.name(), result, kind])));
    let stripes = slot
        .all()
        .map(|one| one.requests.as_flattened().as_flattened());
    let counts =
        (0..).map(move |at: usize| stripes.iter().map(|one| one[at].load(Relaxed)).sum::<u64>());
    labels.into_iter().flatten().flatten().zip(counts)
}

fn totals(slot: &Striped<Counters>) -> RequestCounts {
    let mut totals = RequestCounts::default();
    for ([_, result, kind], count) in cells(slot) {
        match kind {
            "read" => totals.reads += count,
            _ => totals.writes += count,
        }
        match result {
            "rejected" => totals.rejected += count,
            "failed" => totals.failed += count,
            _ => {}
        }
    }
    for stripe in slot.all() {
        totals.latency.add(&stripe.latency.counts());
    }
    totals
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use super::*;
    use crate::auth::Principal;

    fn named(ids: Range<u32>) -> Names {
        ids.map(|id| (NamespaceId::new(id), id.to_string()))
            .collect()
    }

    /// Reads once in each namespace, and returns the reads of each label.
    fn read(metrics: &NamespaceMetrics, ids: Range<u32>) -> BTreeMap<String, u64> {
        let caller = Caller::new(Principal::Unidentified, None, Protocol::Http);
        for id in ids {
            caller.set_namespace(NamespaceId::new(id));
            metrics.record(&caller, [1, 0], None, Duration::ZERO);
        }
        let labels = metrics.labels(named(0..5000)).into_iter();
        labels
            .map(|(name, slot)| (name, totals(slot).reads))
            .collect()
    }

    #[test]
    fn labels_are_bounded_and_no_request_is_lost() {
        let reads = read(&NamespaceMetrics::default(), 0..5000);
        assert_eq!(
            (reads.len(), reads["0"], reads[OTHER]),
            (LABELS + 1, 1, 5000 - 64)
        );
    }

    #[test]
    fn dropped_and_idle_namespaces_give_up_their_labels() {
        let metrics = NamespaceMetrics::default();
        read(&metrics, 0..64);
        metrics.sweep(|| named(1..100));
        let reads = read(&metrics, 64..66);
        assert_eq!((reads["64"], reads[OTHER]), (1, 1));

        read(&metrics, 1..2);
        for _ in 0..IDLE_SAMPLES {
            metrics.sweep(|| named(1..100));
        }
        let reads = read(&metrics, 65..66);
        assert_eq!((reads["1"], reads.get("2"), reads["65"]), (2, None, 1));
    }
}
