//! Reads one partition of an eventual namespace for a backup.
//!
//! The previous backup (the *base*) stores a *position* in the namespace's changes. If the cluster still
//! knows the changes since that position, only those are read. Otherwise all keys are scanned.

use std::sync::Arc;

use bytes::Bytes;
use ringwood_node::changes::{ChangePage, ChangeQuery, ChangeRead, Position, UnknownReason};
use ringwood_node::{Namespace, NodeError, PageEntry, Reply, Scan};
use ringwood_strong::model::KeyRange;
use ringwood_types::PartitionId;

use super::comparison::{Slice, Suspect, Suspects};
use super::{Entry, Reader, Sink, is_lost, keeps};
use crate::error::Result;
use crate::injected_bugs::{InjectedBug, is_injected};
use crate::manifest::tracking::{Hex, Sample, ScanReason};
use crate::replicas::{Backoff, Replicas, RequestError, request_len};
use crate::segment::{Key, ValueList};
use crate::source::{self, Source};
use crate::store::Store;

/// The age at which a position is stored again although nothing has changed, in milliseconds. The cluster
/// keeps its deletes only for recent positions.
const POSITION_AGE_MAX_MS: u64 = 10 * 60 * 1000;

impl<S: Store, K: Sink> Reader<'_, S, K> {
    pub(super) async fn read_eventual(
        &mut self,
        source: &impl Source,
        namespace: &Arc<Namespace>,
    ) -> Result<()> {
        let Some(replicas) = source.cluster() else {
            self.begin_scan(None);
            return self.scan_eventual(source, namespace).await;
        };
        let stored = self.current.known.position.as_ref();
        let reason = match stored.and_then(|stored| Position::from_bytes(&stored.0)) {
            None => ScanReason::NoPosition,
            Some(position) => match Box::pin(self.follow(replicas, namespace, position)).await? {
                Some(reason) => reason,
                None => return Ok(()),
            },
        };
        self.begin_scan(Some(reason));
        // An empty partition needs no position, because its next scan finds only new keys.
        if Box::pin(source::is_vacant(replicas, namespace, self.partition)).await {
            return self.end_scan().await;
        }
        // INVARIANT incremental-1
        self.current.known.sample = Some(Sample::default());
        self.take_position(replicas, namespace).await?;
        self.scan_eventual(source, namespace).await?;
        if is_injected(InjectedBug::PositionAfterScan) {
            self.take_position(replicas, namespace).await?;
        }
        Ok(())
    }

    async fn take_position(
        &mut self,
        replicas: &impl Replicas,
        namespace: &Arc<Namespace>,
    ) -> Result<()> {
        let now = Position::now([self.partition]);
        if let Some(Ok(page)) = read_changes(replicas, namespace, self.partition, &now).await? {
            self.current.known.position = Some(Hex(page.position.to_bytes().into()));
        }
        Ok(())
    }

    async fn scan_eventual(
        &mut self,
        source: &impl Source,
        namespace: &Arc<Namespace>,
    ) -> Result<()> {
        let mut cursor = None;
        loop {
            let page = source.read(namespace, self.partition, cursor).await?;
            self.add_page(source, namespace, &page.entries).await?;
            cursor = page.cursor;
            if cursor.is_none() {
                return self.end_scan().await;
            }
        }
    }

    async fn add_page(
        &mut self,
        source: &impl Source,
        namespace: &Arc<Namespace>,
        entries: &[PageEntry],
    ) -> Result<()> {
        for live in entries {
            let entry = self.entry_of(source, namespace, live)?;
            if entry.values.is_some() {
                self.add_scanned(entry).await?;
            }
        }
        Ok(())
    }

    /// Writes the changes since `position`. If they are unknown, it writes nothing and returns the reason.
    async fn follow(
        &mut self,
        replicas: &impl Replicas,
        namespace: &Arc<Namespace>,
        mut position: Position,
    ) -> Result<Option<ScanReason>> {
        let mut suspects = match self.due_slice(replicas) {
            Some(slice) => Box::pin(self.compare(replicas, namespace, &slice)).await?,
            None => Suspects::default(),
        };
        let age = self.plan.started_at.saturating_sub(position.time());
        self.index.tracking.is_worth_storing |= age >= POSITION_AGE_MAX_MS;
        let last_before = self.last.clone();
        loop {
            let page = match read_changes(replicas, namespace, self.partition, &position).await? {
                Some(Ok(page)) => page,
                Some(Err(reason)) if self.last == last_before => return Ok(Some(reason)),
                Some(Err(reason)) => return Err(self.interrupted(&reason.to_string())),
                None => break,
            };
            for change in &page.changes {
                if is_lost(&change.key) {
                    continue;
                }
                while let Some(first) = suspects.keys.first_entry()
                    && *first.key() <= change.key
                {
                    let (key, suspect) = first.remove_entry();
                    if key < change.key {
                        self.correct(replicas, namespace, key, &suspect).await?;
                    }
                }
                let entry = self.entry_of(replicas, namespace, change)?;
                self.add_changed(entry).await?;
            }
            position = page.position;
            if !page.has_more {
                for (key, suspect) in suspects.keys {
                    self.correct(replicas, namespace, key, &suspect).await?;
                }
                self.current.known.position = Some(Hex(position.to_bytes().into()));
                break;
            }
        }
        if let Some(sample) = &self.current.known.sample
            && self.last != last_before
        {
            self.set_usage(sample.estimate(), !sample.is_exact());
        }
        Ok(None)
    }

    async fn compare(
        &mut self,
        replicas: &impl Replicas,
        namespace: &Arc<Namespace>,
        slice: &Slice,
    ) -> Result<Suspects> {
        self.begin_comparison(slice);
        let mut scan = Scan {
            start: Some(slice.start.clone()).filter(|start| !start.is_empty()),
            ..Scan::default()
        };
        loop {
            let page = source::read_values(replicas, namespace, self.partition, &scan).await?;
            self.add_page(replicas, namespace, &page.entries).await?;
            if page.cursor.is_none() {
                return self.end_comparison(None).await;
            }
            if let Some(last) = page.entries.last()
                && self.is_slice_done(slice)
            {
                return self.end_comparison(Some(last.key.clone())).await;
            }
            scan.cursor = page.cursor;
        }
    }

    /// Writes the state of a key that differs from the base, although no change was reported.
    async fn correct(
        &mut self,
        replicas: &impl Replicas,
        namespace: &Arc<Namespace>,
        key: Bytes,
        suspect: &Suspect,
    ) -> Result<()> {
        // The parts of a counter can expire before the counter does.
        let may_shrink = namespace.policy().conflicts.counts() && self.current.known.has_expiries;
        if !may_shrink && !suspect.has_expired(replicas.node().now()) {
            self.count_missed();
        }
        let mut entry = Entry::new(Key::new(self.current.id, key.clone()), None);
        let mut scan = Scan {
            end: Some(KeyRange::after(&key).start),
            start: Some(key),
            ..Scan::default()
        };
        let mut has_more = suspect.is_live;
        while has_more {
            let page = source::read_values(replicas, namespace, self.partition, &scan).await?;
            if let Some(live) = page.entries.first() {
                entry = self.entry_of(replicas, namespace, live)?;
            }
            has_more = page.entries.is_empty() && page.cursor.is_some();
            scan.cursor = page.cursor;
        }
        self.add_changed(entry).await
    }

    fn entry_of(
        &mut self,
        source: &impl Source,
        namespace: &Arc<Namespace>,
        live: &PageEntry,
    ) -> Result<Entry> {
        let mut entry = Entry::new(Key::new(self.current.id, live.key.clone()), None);
        let mut values = Vec::new();
        for one in live.values() {
            let stored = (one.content_type(), one.value());
            if keeps(source, namespace, &live.key, stored, &mut entry.large)? {
                self.current.known.has_expiries |= one.deadline().is_some();
                values.push(one);
            }
        }
        let latest = |latest: u64, one: &&ringwood_node::Entry| Some(latest.max(one.deadline()?));
        entry.expires_at = values.iter().try_fold(0, latest);
        entry.values = (!values.is_empty()).then(|| ValueList::new(&values));
        Ok(entry)
    }
}

/// Reads one page of changes at a quorum, with retries. Returns `None` if the namespace has been dropped.
async fn read_changes(
    replicas: &impl Replicas,
    namespace: &Arc<Namespace>,
    partition: PartitionId,
    position: &Position,
) -> Result<Option<Result<ChangePage, ScanReason>>> {
    let (node, mut backoff) = (replicas.node(), Backoff::default());
    loop {
        let query = ChangeQuery {
            level: source::read_level(),
            len_max: request_len(replicas),
            ..ChangeQuery::default()
        };
        let reply = match node.read_changes(namespace, position.clone(), query) {
            Ok(step) => replicas.complete(step).await,
            Err(NodeError::NoSuchNamespace { .. }) => return Ok(None),
            Err(error) => Err(error.into()),
        };
        let error = match reply {
            Ok(Reply::Changes(read)) => match *read {
                ChangeRead::Page(page) => {
                    replicas.pace(source::len_of(&page.changes)).await?;
                    return Ok(Some(Ok(page)));
                }
                ChangeRead::Unknown(unknown) => return Ok(Some(Err(reason_of(unknown.reason)))),
            },
            Ok(_) => RequestError::unexpected_reply(),
            Err(error) => error,
        };
        let action = format!("read partition {partition} of {:?}", namespace.name());
        backoff.after(replicas, error.during(action)).await?;
    }
}

const fn reason_of(reason: UnknownReason) -> ScanReason {
    match reason {
        UnknownReason::DeletesPurged => ScanReason::ChangesGone,
        UnknownReason::OtherNamespace | UnknownReason::DataLost => ScanReason::OtherHistory,
        UnknownReason::ReplicasChanged => ScanReason::ReplicasChanged,
    }
}
