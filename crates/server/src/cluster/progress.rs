//! How far copying has come, and how long the rest may take.

use ringwood_node::{Fill, Filled};

use super::shapes::Progress;

impl Progress {
    /// Of what is `filled`, of `fills`, and of so many replicas that have not begun: those are taken to be as large as the others.
    pub(super) fn of(filled: Filled, fills: &[Fill], waiting: usize) -> Option<Self> {
        let sum = |of: &dyn Fn(&Fill) -> Option<u64>| {
            fills.iter().filter_map(of).fold(0, u64::saturating_add)
        };
        let known = sum(&|fill| fill.left.map(|_| 1)).saturating_add(filled.partitions);
        let len = sum(&|fill| fill.left?.checked_add(fill.len)).saturating_add(filled.len);
        let mean = len.checked_div(known);
        let bytes_left = mean.map(|mean| {
            let begun = sum(&|fill| fill.left.or(mean.checked_sub(fill.len)));
            begun.saturating_add(mean.saturating_mul(waiting as u64))
        });
        let bytes_per_second = filled.rate;
        (!fills.is_empty()).then(|| Self {
            bytes_copied: sum(&|fill| Some(fill.len)).saturating_add(filled.len),
            bytes_left,
            bytes_per_second,
            seconds_left: bytes_left.and_then(|left| left.checked_div(bytes_per_second)),
        })
    }
}

#[cfg(test)]
mod tests {
    use ringwood_types::PartitionId;

    use super::*;

    #[test]
    fn what_is_not_known_is_taken_to_be_as_the_rest() {
        let fill = |len, left| Fill {
            partition: PartitionId::new(0),
            len,
            rate: 10,
            left,
        };
        let fills = [fill(100, None), fill(400, Some(600))];
        let filled = |partitions| Filled {
            partitions,
            len: 1000 * partitions,
            rate: 20,
        };
        let all = Progress::of(filled(0), &fills, 2).unwrap();
        assert_eq!((all.bytes_copied, all.bytes_per_second), (500, 20));
        assert_eq!((all.bytes_left, all.seconds_left), (Some(3500), Some(175)));
        assert_eq!(
            Progress::of(filled(0), &fills[..1], 2)
                .unwrap()
                .seconds_left,
            None
        );
        let later = Progress::of(filled(3), &fills[..1], 2).unwrap();
        assert_eq!((later.bytes_copied, later.bytes_left), (3100, Some(2900)));
        assert!(Progress::of(filled(0), &[], 2).is_none());
    }
}
