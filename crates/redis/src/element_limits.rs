//! [`ElementLimits`]: the largest elements that a collection accepts.
//!
//! An element of a list, the value of a field and an entry of a stream can take many rows, and may be as
//! large as a string. A member or a field name is a key in a node of the tree, and must fit into one row.

use ringwood_strong::program::Store;

use crate::collection::{Element, Shape};

/// The head of a sorted set can have four keys of this size, and still fits into a log entry.
const NAME_LEN_MAX: usize = 3 << 20;

/// The limits of one store, in bytes. A failed check returns the exceeded limit.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ElementLimits {
    name: usize,
    value: usize,
}

impl ElementLimits {
    pub(crate) fn of(store: &dyn Store) -> Self {
        let long = if store.has_long_elements() {
            store.string_len_max()
        } else {
            0
        };
        let plain = store.value_len_max();
        Self {
            name: plain.max(long.min(NAME_LEN_MAX)),
            value: plain.max(long),
        }
    }

    pub(crate) fn check<'e>(
        self,
        shape: Shape,
        elements: impl IntoIterator<Item = &'e Element>,
    ) -> Result<(), usize> {
        elements.into_iter().try_for_each(|element| match shape {
            Shape::List => self.check_value(element.member.len()),
            _ if element.member.len() > self.name => Err(self.name),
            _ => self.check_value(element.value.len()),
        })
    }

    pub(crate) const fn check_value(self, len: usize) -> Result<(), usize> {
        if len <= self.value {
            Ok(())
        } else {
            Err(self.value)
        }
    }
}
