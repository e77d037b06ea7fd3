//! A hash tree of two levels over a span of keys: a leaf is the exclusive or of its keys' hashes, the root that of all.
//!
//! Hashes have 32 bits, as they are most of what travels. What one salt hides, once in four billion times, the next shows.

use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;
use ringwood_lsm::Iter;
use ringwood_protocol::causality::audit::is_audited;
use ringwood_types::{Kind, Object, PartitionId, Sibling};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::message::Span;
use crate::error::NodeError;
use crate::namespace::Namespace;
use crate::node::Shared;
use crate::storage::{KeyAt, PREFIX_LEN};

/// A span ends at so many keys, or bytes: others wait for the disk too.
const KEYS_MAX: usize = 8192;
const LEN_MAX: u64 = 8 << 20;
/// Where one key in a thousand differs, all leaves then take as many bytes as the keys of those that differ.
const KEYS_OF_LEAF: usize = 32;

/// What a replica holds of a span.
#[derive(Debug, Default)]
pub(super) struct Tree {
    keys: Vec<Hashed>,
    /// Where it ends, if that is before the end of its span.
    pub(super) cut: Option<KeyAt>,
    /// Bytes that were read for it.
    pub(super) len: u64,
}

#[derive(Debug)]
pub(super) struct Hashed {
    pub(super) place: KeyAt,
    /// Of the key alone: chooses its leaf.
    of_key: u32,
    /// Of the key and its versions.
    pub(super) hash: u32,
}

impl Hashed {
    fn leaf(&self, width: u16) -> u16 {
        u16::try_from(self.of_key % u32::from(width)).expect("less than the width")
    }
}

impl Tree {
    /// INVARIANT audit-1. Waits for the disk.
    pub(super) fn read(
        node: &Shared,
        partition: PartitionId,
        span: &Span,
    ) -> Result<Self, NodeError> {
        let (mut tree, mut count) = (Self::default(), 0);
        let visit = |namespace: &Arc<Namespace>, iter: &Iter| -> Result<_, NodeError> {
            let place = KeyAt {
                namespace: namespace.id(),
                key: Bytes::copy_from_slice(&iter.key()[PREFIX_LEN..]),
            };
            if span.up_to.as_ref().is_some_and(|end| place > *end) {
                return Ok(ControlFlow::Break(()));
            }
            count += 1;
            tree.len += (iter.key().len() + iter.value().len()) as u64;
            let is_full = count >= KEYS_MAX || tree.len >= LEN_MAX;
            if is_full && span.up_to.as_ref() != Some(&place) {
                tree.cut = Some(place.clone());
            }
            tree.keys.extend(hashed(place, iter, span));
            Ok(match is_full {
                true => ControlFlow::Break(()),
                false => ControlFlow::Continue(()),
            })
        };
        let (namespaces, snapshot) = (node.catalog.by_id(), node.store.db().snapshot());
        let after = span.after.as_ref();
        (node.store).walk(&namespaces, partition, after, &snapshot, visit)?;
        Ok(tree)
    }

    /// Leaves out what is behind a key.
    pub(super) fn end_at(&mut self, last: &KeyAt) {
        self.keys.retain(|key| key.place <= *last);
    }

    pub(super) fn root(&self) -> u32 {
        self.keys.iter().fold(0, |root, key| root ^ key.hash)
    }

    /// How many leaves it had best have.
    pub(super) fn width(&self) -> u16 {
        u16::try_from(self.keys.len() / KEYS_OF_LEAF + 1).expect("a span has few keys")
    }

    /// Its leaves, where there are `width`, at least one.
    pub(super) fn leaves(&self, width: u16) -> Vec<u32> {
        let mut leaves = vec![0; width.into()];
        for key in &self.keys {
            leaves[usize::from(key.leaf(width))] ^= key.hash;
        }
        leaves
    }

    pub(super) fn keys(&self) -> &[Hashed] {
        &self.keys
    }

    /// The keys of some of `width` leaves.
    pub(super) fn keys_of(&self, width: u16, leaves: &[u16]) -> Vec<&Hashed> {
        let leaves: BTreeSet<_> = leaves.iter().collect();
        let is_in = |key: &&Hashed| leaves.contains(&key.leaf(width));
        self.keys.iter().filter(is_in).collect()
    }
}

/// `None`: nothing is there that all must hold. What is no record is as good as lost.
#[allow(clippy::cast_possible_truncation)] // any bits of a hash will do
fn hashed(place: KeyAt, iter: &Iter, span: &Span) -> Option<Hashed> {
    let object = Object::decode(&Bytes::from_owner(iter.pin_value()), iter.deadline()).ok()?;
    let audited = object
        .siblings()
        .iter()
        .filter(|one| is_audited(&object, one, span.now));
    let audited: Object = audited.map(outline_of).collect();
    let of_key = xxh3_64_with_seed(iter.key(), span.salt);
    (!audited.is_empty()).then(|| Hashed {
        place,
        of_key: of_key as u32,
        hash: xxh3_64_with_seed(&audited.to_vec(), of_key) as u32,
    })
}

/// All that it takes to judge a key.
pub(super) fn outline(object: &Object) -> Object {
    object.siblings().iter().map(outline_of).collect()
}

/// A version with a hash in the place of what its user wrote.
pub(super) fn outline_of(sibling: &Sibling) -> Sibling {
    let mut outline = sibling.clone();
    if sibling.kind == Kind::Live {
        let hash = xxh3_64_with_seed(&sibling.value, xxh3_64(sibling.content_type.as_bytes()));
        outline.value = Bytes::copy_from_slice(&hash.to_le_bytes());
        outline.content_type.clear();
    }
    outline
}
