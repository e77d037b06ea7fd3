//! Answers questions for pages of partitions, each by itself.
//!
//! # Invariants
//! - `source-1` (9): a page holds whatever its clock covers and is still held: the clock is taken first, then all
//!   that it covers becomes visible, and then the page is read.

use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;
use ringwood_lsm::Iter;
use ringwood_protocol::causality::Path;
use ringwood_protocol::topology::Witness;
use ringwood_protocol::transfer::Failure;
use ringwood_types::{Clock, Object, RecordHead, Sibling};

use super::message::{Item, Pull, Pulled, PulledPage};
use crate::error::NodeError;
use crate::namespace::Namespace;
use crate::node::{Node, Shared};
use crate::storage::{KeyAt, PREFIX_LEN, Told};

/// A page ends when so much was read for it, whatever of that is sent: others wait for the disk too.
const READ_LEN_MAX: usize = 16 << 20;

impl Node {
    /// Answers a question for a page of a partition. Waits for the disk.
    #[must_use]
    pub fn pull(&self, pull: &Pull) -> Pulled {
        match self.shared.read_page(pull) {
            Ok(page) => Pulled::Page(page),
            Err(NotRead::Refused(failure)) => Pulled::Not(failure),
            Err(NotRead::Node(error)) => {
                tracing::warn!(partition = %pull.partition, %error, "cannot read a partition to another node");
                Pulled::Not(Failure::Disk)
            }
        }
    }
}

/// As in [`PulledPage`].
#[derive(Default)]
struct Contents {
    items: Vec<Item>,
    same: Vec<KeyAt>,
    up_to: Option<KeyAt>,
    read: usize,
}

enum NotRead {
    Refused(Failure),
    Node(NodeError),
}

impl<E: Into<NodeError>> From<E> for NotRead {
    fn from(error: E) -> Self {
        Self::Node(error.into())
    }
}

impl Shared {
    fn read_page(&self, pull: &Pull) -> Result<PulledPage, NotRead> {
        let partition = pull.partition;
        let view = self.view.load_full();
        let view = view.filter(|view| partition.index() < view.ring().partitions().get() as usize);
        let applied = view.ok_or(NotRead::Refused(Failure::NoReplica))?.epoch();
        let mut told = self.store.told(partition);
        let may_skip = pull.path == Path::Fast && pull.after.is_none();
        let has_news = !(may_skip && told.known.is_covered_by(&pull.seen));
        if has_news {
            // ORDER: source-1.
            let (now, ticket) = self.store.say(partition)?;
            self.store.db().finish(ticket)?;
            told = now;
        }
        let Told { stint, known, .. } = told;
        if stint.epoch < pull.epoch {
            return Err(NotRead::Refused(Failure::Behind));
        }
        let incarnation = stint.incarnation;
        let incarnation = incarnation.ok_or(NotRead::Refused(Failure::NoReplica))?;
        if incarnation != pull.source {
            return Err(NotRead::Refused(Failure::Behind));
        }
        let Contents {
            items,
            same,
            up_to,
            read,
        } = match has_news {
            true => self.read_items(pull)?,
            false => Contents::default(),
        };
        if self.store.stint(partition).incarnation != Some(incarnation) {
            // It may have let go of its data meanwhile.
            return Err(NotRead::Refused(Failure::Void));
        }
        // The time comes last: it is not before that of anything in the page.
        let hybrid = self.store.latest_time();
        let clocks = known.clocks();
        Ok(PulledPage {
            source: Witness {
                incarnation,
                applied,
            },
            epoch: stint.epoch,
            session: clocks.session(pull.path, pull.destination, hybrid),
            left: self.left_behind(pull, &items, up_to.as_ref()),
            items,
            up_to,
            same,
            read: read as u64,
        })
    }

    /// Tables are compressed, and hold what was replaced: what lies behind a page gives as much for its bytes there as the
    /// page did. `None`: the page came from memory.
    fn left_behind(&self, pull: &Pull, items: &[Item], up_to: Option<&KeyAt>) -> Option<u64> {
        if up_to.is_none() {
            return Some(0);
        }
        let namespaces = self.catalog.by_id();
        let behind = |after| {
            self.store
                .len_behind(&namespaces, pull.partition, after)
                .ok()
        };
        let (before, after) = (behind(pull.after.as_ref())?, behind(up_to)?);
        let sent: u64 = items.iter().map(Item::len).sum();
        sent.checked_mul(after)?
            .checked_div(before.checked_sub(after)?)
    }

    /// What is wanted of the partition behind `pull.after`.
    fn read_items(&self, pull: &Pull) -> Result<Contents, NodeError> {
        // A namespace that was made before the clock was taken is among them.
        let namespaces = self.catalog.by_id();
        let snapshot = self.store.db().snapshot();
        let len_max = usize::try_from(pull.len_max).unwrap_or(usize::MAX);
        let (mut page, mut len) = (Contents::default(), 0);
        let visit = |namespace: &Arc<Namespace>, iter: &Iter| -> Result<_, NodeError> {
            let entry_len = iter.key().len() + iter.value().len();
            page.read += entry_len;
            let place = || KeyAt {
                namespace: namespace.id(),
                key: Bytes::copy_from_slice(&iter.key()[PREFIX_LEN..]),
            };
            if pull.held.contains(iter) {
                // It counts: the fingerprints reach no further than a page.
                len += entry_len;
                page.same.push(place());
            } else if pull.path == Path::Full || is_new(iter.value(), &pull.seen) {
                len += entry_len;
                page.items.push(Item {
                    place: place(),
                    deadline: iter.deadline(),
                    record: Bytes::from_owner(iter.pin_value()),
                });
            }
            if len < len_max && page.read < READ_LEN_MAX {
                return Ok(ControlFlow::Continue(()));
            }
            page.up_to = Some(place());
            Ok(ControlFlow::Break(()))
        };
        let after = pull.after.as_ref();
        self.store
            .walk(&namespaces, pull.partition, after, &snapshot, visit)?;
        Ok(page)
    }
}

/// Whether someone who has seen `seen` lacks a record. One that cannot be read is sent, and refused there.
fn is_new(record: &[u8], seen: &Clock) -> bool {
    if Object::is_stored(record) {
        let object = Object::decode(&Bytes::copy_from_slice(record), None);
        let is_new = |one: &Sibling| !seen.covers(one.dot());
        return object.map_or(true, |object| object.siblings().iter().any(is_new));
    }
    RecordHead::decode(record).map_or(true, |head| !seen.covers(head.version.dot))
}
