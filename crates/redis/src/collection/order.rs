//! [`Order`]: the order in which a small hash or set lists its members.
//!
//! Redis promises no order, but its compact encodings have one, and applications rely on it. A small
//! set of integers is sorted. Any other small collection lists its members in the order of their
//! addition. As in Redis, a collection that outgrows the limits loses its order for good.
//!
//! ```text
//! order  0                                        by hash
//!        1                                        numeric
//!        2 | size in bytes | the ranks (varints)  by addition
//! ```

use std::ops::{ControlFlow, Range};

use bytes::Bytes;
use ringwood_wire::{Reader, Writer};

use super::leaf::{read_number, write_number};
use super::{Collection, Damaged, Element, Rows, Shape, element};
use crate::command::args::integer;

/// The default limits of Redis: on the members of a hash or a set of integers, on those of another set,
/// and on the bytes of a member or value.
const MEMBERS_MAX: u64 = 512;
const TEXT_MEMBERS_MAX: u64 = 128;
const TEXT_LEN_MAX: usize = 64;

#[derive(Debug)]
pub(super) enum Order {
    /// The order of the tree.
    Hashed,
    /// All members are integers.
    Numeric,
    /// The rank of each member in the tree, oldest member first. The ranks stay encoded, because most
    /// commands do not need them.
    Added(Bytes),
}

impl Order {
    pub(super) fn decode(head: &Bytes, from: &mut Reader<'_>) -> Option<Self> {
        match from.u8()? {
            0 => Some(Self::Hashed),
            1 => Some(Self::Numeric),
            2 => {
                let len = usize::try_from(from.varint()?).ok()?;
                Some(Self::Added(head.slice_ref(from.take(len)?)))
            }
            _ => None,
        }
    }

    pub(super) fn encode(&self, to: &mut Writer) {
        match self {
            Self::Hashed => to.u8(0),
            Self::Numeric => to.u8(1),
            Self::Added(ranks) => {
                to.u8(2);
                to.varint(ranks.len() as u64);
                to.put(ranks);
            }
        }
    }

    /// Records that the tree has lost the member at the rank `removed`.
    pub(super) fn remove(&mut self, removed: u64) {
        if let Self::Added(encoded) = self {
            let kept = ranks(encoded).filter(|&rank| rank != removed);
            *self = Self::of(kept.map(|rank| rank - u64::from(rank > removed)));
        }
    }

    /// Returns the order in which a new member at the rank `added` follows the members at `earlier`.
    fn appending(earlier: impl Iterator<Item = u64>, added: u64) -> Self {
        let moved = earlier.map(|rank| rank.saturating_add(u64::from(rank >= added)));
        Self::of(moved.chain([added]))
    }

    fn of(ranks: impl Iterator<Item = u64>) -> Self {
        let mut encoded = Writer::new();
        ranks.for_each(|rank| write_number(&mut encoded, rank));
        Self::Added(encoded.into_vec().into())
    }
}

impl<R: Rows> Collection<R> {
    /// Makes a new hash or set keep the order of its members.
    pub(crate) fn ordered(mut self) -> Self {
        self.order = match self.shape {
            Shape::Hash => Order::Added(Bytes::new()),
            Shape::Set => Order::Numeric,
            _ => Order::Hashed,
        };
        self
    }

    /// Returns whether this is a small hash or set with an order of its own.
    pub(crate) const fn is_ordered(&self) -> bool {
        !matches!(self.order, Order::Hashed)
    }

    /// Returns whether Redis would have a compact encoding for the collection, which it scans in one page.
    pub(crate) fn is_compact(&mut self) -> Result<bool, R::Error> {
        if matches!(self.shape, Shape::Hash | Shape::Set) {
            return Ok(self.is_ordered());
        }
        let mut is_compact = self.len() <= TEXT_MEMBERS_MAX;
        if is_compact && self.shape == Shape::SortedSet {
            self.visit(0..u64::MAX, false, |element| {
                is_compact = element.member.len() <= TEXT_LEN_MAX;
                Ok(if is_compact {
                    ControlFlow::Continue(())
                } else {
                    ControlFlow::Break(())
                })
            })?;
        }
        Ok(is_compact)
    }

    /// Returns the name of the encoding that Redis would have for the collection.
    pub(crate) fn encoding(&mut self) -> Result<&'static str, R::Error> {
        let is_compact = self.is_compact()?;
        Ok(match self.shape {
            Shape::Stream => "stream",
            _ if matches!(self.order, Order::Numeric) => "intset",
            _ if is_compact => "listpack",
            Shape::Hash | Shape::Set => "hashtable",
            Shape::List => "quicklist",
            Shape::SortedSet => "skiplist",
        })
    }

    /// Like [`visit`](Self::visit), in the order in which Redis lists the elements.
    pub(crate) fn visit_listed(
        &mut self,
        positions: Range<u64>,
        mut visitor: impl FnMut(Element) -> Result<ControlFlow<()>, R::Error>,
    ) -> Result<(), R::Error> {
        if !self.is_ordered() {
            return self.visit(positions, false, visitor);
        }
        for (position, element) in (0..).zip(self.listed()?) {
            if positions.contains(&position) && visitor(element)?.is_break() {
                break;
            }
        }
        Ok(())
    }

    /// Returns all elements, in the order in which Redis lists them.
    pub(crate) fn listed(&mut self) -> Result<Vec<Element>, R::Error> {
        let Order::Added(encoded) = &self.order else {
            let mut all = self.range(0..u64::MAX)?;
            if self.is_ordered() {
                all.sort_by_cached_key(|one| integer(&one.member).ok());
            }
            return Ok(all);
        };
        let (encoded, shape, mut stored) = (encoded.clone(), self.shape, Vec::new());
        self.members
            .visit(&mut self.pages, 0..u64::MAX, false, &mut |pages, entry| {
                stored.push(Some(element(shape, pages, entry)?));
                Ok(ControlFlow::Continue(()))
            })?;
        let mut listed = Vec::with_capacity(stored.len());
        for rank in ranks(&encoded) {
            let found = usize::try_from(rank)
                .ok()
                .and_then(|at| stored.get_mut(at)?.take());
            listed.extend(self.if_live(found.ok_or(Damaged)?)?);
        }
        match stored.iter().all(Option::is_none) {
            true => Ok(listed),
            false => Err(Damaged.into()),
        }
    }

    /// Returns whether this empty collection may still be ordered with `count` members.
    pub(super) const fn may_order(&self, count: usize) -> bool {
        self.is_ordered() && count as u64 <= MEMBERS_MAX
    }

    /// Updates the order before `element` enters the tree. A new member has a `new_rank`.
    pub(super) fn order_addition(
        &mut self,
        element: &Element,
        new_rank: Option<u64>,
    ) -> Result<(), R::Error> {
        if !self.is_ordered() || element.member.len().max(element.value.len()) > TEXT_LEN_MAX {
            self.order = Order::Hashed;
            return Ok(());
        }
        let Some(added) = new_rank else { return Ok(()) };
        let len = self.members.root.len();
        self.order = match &self.order {
            _ if len >= MEMBERS_MAX => Order::Hashed,
            Order::Numeric if integer(&element.member).is_ok() => Order::Numeric,
            _ if self.shape == Shape::Set && len >= TEXT_MEMBERS_MAX => Order::Hashed,
            Order::Added(encoded) => Order::appending(ranks(encoded), added),
            _ => {
                let mut numbers = Vec::from_iter((0..).zip(self.range(0..len)?));
                numbers.sort_by_cached_key(|(_, one)| integer(&one.member).ok());
                Order::appending(numbers.into_iter().map(|(rank, _)| rank), added)
            }
        };
        Ok(())
    }
}

fn ranks(encoded: &[u8]) -> impl Iterator<Item = u64> {
    let mut from = Reader(encoded);
    std::iter::from_fn(move || read_number(&mut from))
}
