//! Asks for pages of partitions, and applies them.
//!
//! # Invariants
//! - `destination-1` (9): what the source has seen and has no more goes here too, where all that it holds was asked
//!   for.

use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::sync::Arc;

use ringwood_env::UnixMillis;
use ringwood_lsm::Iter;
use ringwood_protocol::causality::Path;
use ringwood_protocol::transfer::{Failure, Page};
use ringwood_types::{Clock, Incarnation, PartitionId};

use super::fingerprints::{self, Fingerprints};
use super::message::{Item, Pull, Pulled, PulledPage};
use crate::coverage::sometimes;
use crate::error::NodeError;
use crate::namespace::Namespace;
use crate::node::{Node, Shared};
use crate::request::limits::check_key;
use crate::storage::{Arrival, Comparing, Comparison, KeyAt, NotTaken, PREFIX_LEN, Run, StoredKey};
use crate::validate::is_stored;

/// To look through a partition for what is missing takes a byte of the throttle for so many that are read.
const READ_FOR_ONE: u64 = 4;

impl Node {
    /// The question for the next page of a partition from the replica `source`: behind the last page, where a
    /// run from there was begun by the same path. Waits for the disk.
    ///
    /// # Errors
    /// [`Failure::NoReplica`] where this node is none; [`Failure::Destination`].
    pub fn next_page(
        &self,
        partition: PartitionId,
        source: Incarnation,
        path: Path,
        len_max: u32,
    ) -> Result<Pull, Failure> {
        let Shared { store, .. } = &*self.shared;
        let told = store.told(partition);
        let destination = told.stint.incarnation.ok_or(Failure::NoReplica)?;
        let run = store.run(partition).map_err(|error| why(&error.into()))?;
        let run = run.filter(|run| run.is_of(source, destination, path));
        let after = run.and_then(|run| run.after);
        let held = match path {
            Path::Fast => Ok(Fingerprints::default()),
            Path::Full => self.shared.held(partition, after.as_ref(), len_max),
        };
        Ok(Pull {
            partition,
            epoch: told.stint.epoch,
            source,
            destination,
            path,
            seen: match path {
                Path::Fast => told.known.clocks().seen().clone(),
                Path::Full => Clock::new(),
            },
            after,
            len_max,
            held: held.map_err(|error| why(&error.into()))?,
        })
    }

    /// Applies the answer to `pull`: durable on return where it was the last page, with all before. Waits for
    /// the disk. Writes to the partition go on meanwhile.
    ///
    /// # Errors
    /// [`Failure`]. What of the page was applied does no harm; ask for it again.
    pub fn take(&self, now: UnixMillis, pull: &Pull, pulled: &Pulled) -> Result<Page, Failure> {
        match pulled {
            Pulled::Page(page) => {
                let taken = self.shared.take_page(now, pull, page);
                taken.map_err(|not_taken| why(&not_taken))
            }
            Pulled::Not(failure) => Err(*failure),
        }
    }
}

impl Shared {
    /// A page of what is held here behind `after`.
    fn held(
        &self,
        partition: PartitionId,
        after: Option<&KeyAt>,
        len_max: u32,
    ) -> Result<Fingerprints, NodeError> {
        let (salt, mut hashes, mut len) = (self.random.next_u64(), Vec::new(), 0);
        let visit = |_: &Arc<Namespace>, iter: &Iter| -> Result<_, NodeError> {
            hashes.push(fingerprints::hash(iter, salt));
            len += iter.key().len() + iter.value().len();
            Ok(match len < len_max as usize {
                true => ControlFlow::Continue(()),
                false => ControlFlow::Break(()),
            })
        };
        let (namespaces, snapshot) = (self.catalog.by_id(), self.store.db().snapshot());
        self.store
            .walk(&namespaces, partition, after, &snapshot, visit)?;
        hashes.sort_unstable();
        Ok(Fingerprints { salt, hashes })
    }

    fn take_page(&self, now: UnixMillis, pull: &Pull, page: &PulledPage) -> Result<Page, NotTaken> {
        let before = self.store.run(pull.partition)?;
        let mut run = self.run_of(pull, page, before.as_ref())?;
        if pull.after.is_none() {
            self.store.begin(&run, &page.session)?;
        }
        let namespaces = self.catalog.by_id();
        let arrivals = self.arrivals(pull, page, &namespaces)?;
        let mut comparing = Comparing::new(&self.store, &run, &page.session, pull.epoch, now);
        for arrival in arrivals {
            comparing.add(arrival)?;
        }
        if pull.path == Path::Full {
            self.compare_absent(pull, page, &namespaces, &mut comparing)?;
        }
        comparing.apply()?;
        run.after.clone_from(&page.up_to);
        match run.after {
            Some(_) => self.store.go_on(&run, before.as_ref())?,
            None => self.store.end(&run, before.as_ref(), &page.session, now)?,
        }
        let same = page.same.iter().map(|place| place.key.len() as u64);
        let len = page.items.iter().map(Item::len).chain(same).sum();
        Ok(Page {
            keys: page.items.len() as u64,
            len,
            cost: match pull.path {
                Path::Fast => len.max(page.read / READ_FOR_ONE),
                Path::Full => len,
            },
            left: page.left,
            rest: self.store.db().write_delay().unwrap_or_default(),
            ended: run.after.is_none().then_some(run.source),
        })
    }

    /// The run that a page belongs to, as of before it.
    fn run_of(
        &self,
        pull: &Pull,
        page: &PulledPage,
        before: Option<&Run>,
    ) -> Result<Run, NotTaken> {
        let PulledPage {
            source, session, ..
        } = page;
        if (session.path, session.destination) != (pull.path, pull.destination)
            || source.incarnation != pull.source
        {
            return Err(NotTaken::Malformed);
        }
        let told = self.store.told(pull.partition);
        // INVARIANT compare-2, also of a page without keys.
        if told.stint.incarnation != Some(pull.destination) || told.stint.epoch != pull.epoch {
            return Err(NotTaken::Void);
        }
        if page.epoch > told.stint.epoch {
            return Err(NotTaken::Ahead);
        }
        let clocks = told.known.clocks();
        if pull.path == Path::Fast && clocks.path(&session.purged) == Path::Full {
            sometimes!(PurgeFence);
            return Err(NotTaken::Purged);
        }
        if pull.after.is_none() {
            return Ok(Run {
                partition: pull.partition,
                source: *source,
                destination: pull.destination,
                path: pull.path,
                seen: session.seen.clone(),
                after: None,
            });
        }
        // INVARIANT run-2. A page that comes late, or again, is not the next one.
        let is_next = |run: &&Run| {
            run.is_of(pull.source, pull.destination, pull.path) && run.after == pull.after
        };
        before.filter(is_next).cloned().ok_or(NotTaken::Void)
    }

    /// What came, held to what any node may send.
    fn arrivals<'a>(
        &self,
        pull: &Pull,
        page: &'a PulledPage,
        namespaces: &[Arc<Namespace>],
    ) -> Result<Vec<Comparison<'a>>, NotTaken> {
        let places = page.items.iter().map(|item| &item.place);
        let ordered = pull.after.iter().chain(places);
        let last = page.items.last().map(|item| &item.place);
        let beyond = page.up_to.as_ref().is_some_and(|up_to| last > Some(up_to));
        if !ordered.is_sorted_by(|a, b| a < b) || beyond {
            return Err(NotTaken::Malformed);
        }
        let mut arrivals = Vec::with_capacity(page.items.len());
        for item in &page.items {
            let KeyAt { namespace, key } = &item.place;
            let Ok(at) = namespaces.binary_search_by_key(namespace, |one| one.id()) else {
                // It was dropped, or this node does not know of it yet.
                match self.catalog.was_issued(*namespace) {
                    true => continue,
                    false => return Err(NotTaken::Ahead),
                }
            };
            let namespace = &namespaces[at];
            let arrival = Arrival::new(pull.partition, key, &item.record, item.deadline);
            let arrival = arrival.ok().filter(|_| {
                check_key(key).is_ok()
                    && is_stored(namespace, &item.record, item.deadline)
                    && self.store.partition(namespace, key) == pull.partition
            });
            arrivals.push(Comparison {
                namespace: Arc::clone(namespace),
                key: StoredKey::new(namespace.id(), pull.partition, key),
                arrival: Some(arrival.ok_or(NotTaken::Malformed)?),
            });
        }
        Ok(arrivals)
    }

    /// INVARIANT destination-1.
    fn compare_absent<'a>(
        &self,
        pull: &Pull,
        page: &'a PulledPage,
        namespaces: &[Arc<Namespace>],
        comparing: &mut Comparing<'a>,
    ) -> Result<(), NotTaken> {
        // What was the same when it was asked for is left alone, whatever has become of it here since.
        let there = page.items.iter().map(|item| &item.place).chain(&page.same);
        let there: BTreeSet<_> = there.map(|one| (one.namespace, &one.key[..])).collect();
        let snapshot = self.store.db().snapshot();
        let visit = |namespace: &Arc<Namespace>, iter: &Iter| -> Result<_, NotTaken> {
            let at = (namespace.id(), &iter.key()[PREFIX_LEN..]);
            let end = page.up_to.as_ref();
            if end.is_some_and(|end| at > (end.namespace, &end.key)) {
                return Ok(ControlFlow::Break(()));
            }
            if !there.contains(&at) {
                comparing.add(Comparison {
                    namespace: Arc::clone(namespace),
                    key: StoredKey::new(at.0, pull.partition, at.1),
                    arrival: None,
                })?;
            }
            Ok(ControlFlow::Continue(()))
        };
        let after = pull.after.as_ref();
        self.store
            .walk(namespaces, pull.partition, after, &snapshot, visit)?;
        Ok(())
    }
}

fn why(not_taken: &NotTaken) -> Failure {
    match not_taken {
        NotTaken::Ahead => Failure::Behind,
        NotTaken::Purged => Failure::Purged,
        NotTaken::Skew(skew) => {
            tracing::warn!(%skew, "what another node holds is refused: set its clock right, or this one's");
            Failure::Skew
        }
        NotTaken::Malformed => Failure::Malformed,
        NotTaken::Node(error) => {
            tracing::warn!(%error, "cannot take what another node holds of a partition");
            Failure::Destination
        }
        _ => Failure::Void,
    }
}
