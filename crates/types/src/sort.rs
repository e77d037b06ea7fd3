//! A stable sort that generates little code.
//!
//! Each call of `slice::sort_by_key` compiles its own copy of the algorithm, about 8 KiB. The callers
//! of [`by_key`] share one copy. It allocates and compares through a pointer, so keep it off the
//! request path.

use alloc::vec::Vec;
use core::cmp::Ordering;

/// Sorts `items` by `key`. Items with equal keys keep their order.
pub fn by_key<T, K: Ord>(items: &mut [T], key: impl Fn(&T) -> K) {
    let mut sources = sorted_indices(items.len(), &|a, b| key(&items[a]).cmp(&key(&items[b])));
    // Follow each cycle of the permutation. A finished position becomes its own source.
    for start in 0..items.len() {
        let mut at = start;
        while sources[at] != start {
            items.swap(at, sources[at]);
            at = core::mem::replace(&mut sources[at], at);
        }
        sources[at] = at;
    }
}

fn sorted_indices(len: usize, compare: &dyn Fn(usize, usize) -> Ordering) -> Vec<usize> {
    let mut indices: Vec<_> = (0..len).collect();
    indices.sort_by(|&a, &b| compare(a, b));
    indices
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn matches_the_standard_sort_on_all_short_inputs() {
        for len in 0..=6_u32 {
            for digits in 0..len.pow(len) {
                let item = |at| (digits / len.pow(at) % len, at);
                let mut items: Vec<_> = (0..len).map(item).collect();
                let mut expected = items.clone();
                expected.sort_by_key(|item| item.0);
                by_key(&mut items, |item| item.0);
                assert_eq!(items, expected);
            }
        }
    }
}
