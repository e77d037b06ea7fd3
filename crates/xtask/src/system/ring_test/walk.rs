//! The model of a paginated scan over keys that change between pages.
//!
//! Keys must appear in order and at most once. A key may be omitted only if it may have had no
//! value during one of the pages that could have listed it. Several pages may qualify, because the
//! cursor does not reveal where a page ends.

use anyhow::{Result, bail, ensure};

/// A scan in progress, over keys that are numbered in sort order.
pub(super) struct Walk {
    /// The keys not yet listed, with the next one last, and whether each may be omitted.
    ahead: Vec<(usize, bool)>,
}

impl Walk {
    pub(super) fn new(keys: usize, is_reverse: bool) -> Self {
        let mut ahead: Vec<_> = (0..keys).map(|key| (key, false)).collect();
        if !is_reverse {
            ahead.reverse();
        }
        Self { ahead }
    }

    /// Checks a page. `may_be_missing` returns whether a key may have had no value during the
    /// request.
    pub(super) fn page(
        &mut self,
        listed: &[usize],
        is_last: bool,
        may_be_missing: impl Fn(usize) -> bool,
    ) -> Result<()> {
        for (key, is_excused) in &mut self.ahead {
            *is_excused |= may_be_missing(*key);
        }
        for &key in listed {
            let at = self.ahead.iter().position(|(one, _)| *one == key);
            let Some(at) = at else {
                bail!("key {key} comes twice, or out of order");
            };
            self.leave_out(at + 1)?;
            self.ahead.pop();
        }
        match is_last {
            true => self.leave_out(0),
            false => Ok(()),
        }
    }

    /// Skips keys until `left` remain. Fails if a skipped key had to be listed.
    fn leave_out(&mut self, left: usize) -> Result<()> {
        for (key, is_excused) in self.ahead.drain(left..) {
            ensure!(is_excused, "key {key} is left out");
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether `pages` is a valid scan of four keys, if key 2 has no value during page
    /// `missing_in`.
    fn is_right(pages: &[&[usize]], is_reverse: bool, missing_in: usize) -> bool {
        let mut walk = Walk::new(4, is_reverse);
        pages.iter().enumerate().all(|(at, listed)| {
            let is_missing = |key| key == 2 && at == missing_in;
            walk.page(listed, at + 1 == pages.len(), is_missing).is_ok()
        })
    }

    #[test]
    fn a_key_that_is_there_throughout_comes_once_and_in_order() {
        assert!(is_right(&[&[0, 1], &[], &[2, 3]], false, 9));
        assert!(is_right(&[&[3, 2], &[1, 0]], true, 9));
        assert!(!is_right(&[&[0, 1], &[1, 2, 3]], false, 9));
        assert!(!is_right(&[&[0, 1], &[3, 2]], false, 1));
        assert!(!is_right(&[&[0, 1], &[3]], false, 9));
        assert!(!is_right(&[&[0, 1], &[2]], false, 9));
    }

    #[test]
    fn a_key_is_left_out_only_by_a_page_that_may_have_missed_it() {
        let pages: &[&[usize]] = &[&[0, 1], &[3], &[]];
        let right = [0, 1, 2].map(|page| is_right(pages, false, page));
        assert_eq!(right, [true, true, false]);
    }
}
