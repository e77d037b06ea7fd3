//! [`ElementLimits`]: the largest elements that a collection accepts.
//!
//! Once all members of the cluster can divide an element among rows, it may be as large as a string.

use ringwood_strong::program::Store;

use crate::collection::Element;

/// The limit of one store for each string in an element, in bytes. A failed check returns the limit.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ElementLimits {
    len_max: usize,
}

impl ElementLimits {
    pub(crate) fn of(store: &dyn Store) -> Self {
        let len_max = store.value_len_max().max(store.string_len_max());
        Self { len_max }
    }

    pub(crate) fn check<'e>(
        self,
        elements: impl IntoIterator<Item = &'e Element>,
    ) -> Result<(), usize> {
        elements
            .into_iter()
            .try_for_each(|one| self.check_value(one.member.len().max(one.value.len())))
    }

    pub(crate) const fn check_value(self, len: usize) -> Result<(), usize> {
        if len <= self.len_max {
            Ok(())
        } else {
            Err(self.len_max)
        }
    }
}
