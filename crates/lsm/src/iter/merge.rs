//! A merging cursor over several sorted sources (k-way merge).
//!
//! The valid children are kept sorted by their current entry. After a child moves, it is first
//! compared with the runner-up. In a leveled tree most entries come from one level, so that single
//! comparison usually suffices. Otherwise a binary search finds the child's new position. This
//! takes fewer comparisons than a heap, and shifting a few dozen indexes is cheap.

use std::cmp::Ordering;

use crate::cursor::Cursor;
use crate::error::Result;
use crate::key::{InternalKey, SeqNo};
use crate::memory::slice::Slice;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Direction {
    Forward,
    Backward,
}

/// Merges several cursors into one order.
///
/// An entry that is in two children appears twice, first from the earlier child.
pub(crate) struct MergeCursor<C: Cursor = Box<dyn Cursor>> {
    children: Vec<C>,
    /// The valid children, sorted by entry in the current direction. Empty if the cursor is
    /// invalid.
    order: Vec<usize>,
    /// Going forward, all other children are after the current entry. Going backward, they are
    /// before it.
    direction: Direction,
    /// A reusable buffer for the seek key when the direction changes.
    turning_key: Vec<u8>,
}

impl<C: Cursor> MergeCursor<C> {
    pub(crate) fn new(children: Vec<C>) -> Self {
        Self {
            order: Vec::with_capacity(children.len()),
            children,
            direction: Direction::Forward,
            turning_key: Vec::new(),
        }
    }

    /// Repositions every child and sorts them for `direction`. Any error invalidates the whole
    /// cursor, because a merge without one child would silently miss its entries.
    fn place_all(
        &mut self,
        direction: Direction,
        mut place: impl FnMut(usize, &mut C) -> Result<()>,
    ) -> Result<()> {
        self.order.clear();
        self.direction = direction;
        for (index, child) in self.children.iter_mut().enumerate() {
            place(index, child)?;
        }
        let valid = |&index: &usize| self.children[index].valid();
        self.order.extend((0..self.children.len()).filter(valid));
        self.order
            .sort_unstable_by(|&a, &b| compare(&self.children, direction, a, b));
        Ok(())
    }

    /// Steps the first child in the current direction.
    #[inline]
    fn advance(&mut self) -> Result<()> {
        let first = self.order[0];
        let child = &mut self.children[first];
        let moved = match self.direction {
            Direction::Forward => child.next(),
            Direction::Backward => child.prev(),
        };
        if moved.is_err() {
            self.order.clear();
            return moved;
        }
        if !child.valid() {
            self.order.remove(0);
            return Ok(());
        }
        let precedes =
            |&other: &usize| compare(&self.children, self.direction, other, first).is_lt();
        if self.order.get(1).is_some_and(precedes) {
            let ahead = 1 + self.order[2..].partition_point(precedes);
            self.order[..=ahead].rotate_left(1);
        }
        Ok(())
    }

    /// Reverses the direction by moving all other children to the other side of the current entry.
    #[cold]
    fn turn(&mut self, direction: Direction) -> Result<()> {
        let first = self.order[0];
        let mut turning_key = std::mem::take(&mut self.turning_key);
        turning_key.clear();
        let key = self.children[first].key();
        let trailer = key.trailer();
        turning_key.extend_from_slice(key.user);
        let key = InternalKey::from_parts(&turning_key, trailer)
            .expect("the key of an entry is not a search key");

        let turned = self.place_all(direction, |index, child| {
            // An equal entry in another child is still to come if that child is later in
            // `direction`.
            let lies_ahead = match direction {
                Direction::Forward => index > first,
                Direction::Backward => index < first,
            };
            match direction {
                _ if index == first => return Ok(()),
                Direction::Forward => child.seek(key)?,
                Direction::Backward => child.seek_back(key)?,
            }
            match direction {
                _ if lies_ahead || !child.valid() || child.key() != key => Ok(()),
                Direction::Forward => child.next(),
                Direction::Backward => child.prev(),
            }
        });
        self.turning_key = turning_key;
        turned
    }
}

/// Orders two valid children for `direction`.
#[inline]
fn compare<C: Cursor>(children: &[C], direction: Direction, a: usize, b: usize) -> Ordering {
    let forward = children[a].key().cmp(&children[b].key());
    let forward = forward.then(a.cmp(&b));
    match direction {
        Direction::Forward => forward,
        Direction::Backward => forward.reverse(),
    }
}

impl<C: Cursor> Cursor for MergeCursor<C> {
    #[inline]
    fn valid(&self) -> bool {
        !self.order.is_empty()
    }

    fn seek_to_first(&mut self) -> Result<()> {
        self.place_all(Direction::Forward, |_, child| child.seek_to_first())
    }

    fn seek_to_last(&mut self) -> Result<()> {
        self.place_all(Direction::Backward, |_, child| child.seek_to_last())
    }

    fn seek(&mut self, target: InternalKey<'_>) -> Result<()> {
        self.place_all(Direction::Forward, |_, child| child.seek(target))
    }

    fn seek_back(&mut self, target: InternalKey<'_>) -> Result<()> {
        self.place_all(Direction::Backward, |_, child| child.seek_back(target))
    }

    #[inline]
    fn next(&mut self) -> Result<()> {
        if self.direction != Direction::Forward {
            self.turn(Direction::Forward)?;
        }
        self.advance()
    }

    #[inline]
    fn prev(&mut self) -> Result<()> {
        if self.direction != Direction::Backward {
            self.turn(Direction::Backward)?;
        }
        self.advance()
    }

    fn skip_older(&mut self, seq: SeqNo, target: InternalKey<'_>) -> Result<()> {
        if self.direction != Direction::Forward {
            self.turn(Direction::Forward)?;
        }
        self.place_all(Direction::Forward, |_, child| match child.valid() {
            true => child.skip_older(seq, target),
            false => Ok(()),
        })
    }

    fn skip_older_back(&mut self, seq: SeqNo, target: InternalKey<'_>) -> Result<()> {
        if self.direction != Direction::Backward {
            self.turn(Direction::Backward)?;
        }
        self.place_all(Direction::Backward, |_, child| match child.valid() {
            true => child.skip_older_back(seq, target),
            false => Ok(()),
        })
    }

    fn prefetch_seeks(&self, keys: &[&[u8]]) {
        for child in &self.children {
            child.prefetch_seeks(keys);
        }
    }

    #[inline]
    fn key(&self) -> InternalKey<'_> {
        self.children[self.order[0]].key()
    }

    #[inline]
    fn value(&self) -> &[u8] {
        self.children[self.order[0]].value()
    }

    fn pin_value(&self) -> Slice {
        self.children[self.order[0]].pin_value()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::iter::testing::{Entry, Step, VecCursor, any_entries, check_walk};

    /// Distributes entries over the children. Some entries go to two children.
    fn deal(entries: &[(Entry, usize, bool)], children: usize) -> Vec<Vec<Entry>> {
        let mut dealt = vec![Vec::new(); children];
        for (entry, child, twice) in entries {
            dealt[child % children].push(entry.clone());
            if *twice && children > 1 {
                dealt[(child + 1) % children].push(entry.clone());
            }
        }
        dealt
    }

    proptest! {
        #[test]
        #[ignore = "slow"]
        fn merge_cursor_matches_a_single_sorted_list(
            entries in any_entries(0..80),
            places in proptest::collection::vec((0..7_usize, prop::bool::weighted(0.1)), 80),
            children in 1..7_usize,
            steps in proptest::collection::vec(any::<Step>(), 0..120),
        ) {
            let placed = entries.into_iter().zip(places).map(|(e, (child, twice))| (e, child, twice));
            let dealt = deal(&placed.collect::<Vec<_>>(), children);
            let mut whole = dealt.concat();
            whole.sort();
            let cursors = dealt.into_iter().map(VecCursor::new).collect();
            check_walk(MergeCursor::new(cursors), VecCursor::new(whole), &steps)?;
        }

        #[test]
        fn failure_of_a_child_cursor_is_never_ignored(
            entries in any_entries(1..40),
            children in 1..5_usize,
            fail_at in 0..60_u32,
            steps in proptest::collection::vec(any::<Step>(), 0..60),
        ) {
            let placed = entries.into_iter().enumerate().map(|(at, entry)| (entry, at, false));
            let dealt = deal(&placed.collect::<Vec<_>>(), children);
            let mut whole = dealt.concat();
            whole.sort();
            let mut cursors: Vec<_> = dealt.into_iter().map(VecCursor::new).collect();
            cursors[0].fail_at_move(fail_at);
            // `check_walk` requires that a failed move invalidates the cursor. It compares both
            // cursors again from the next seek on.
            check_walk(MergeCursor::new(cursors), VecCursor::new(whole), &steps)?;
        }
    }
}
