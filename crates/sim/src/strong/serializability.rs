//! The checker of strict serializability, for the keys of the simulator.

use ringwood_testkit::serializability as checker;

use super::keys::Key;

pub(super) use checker::check;

pub(super) type Access = checker::Access<Key>;
pub(super) type Transaction = checker::Transaction<Key>;

#[cfg(test)]
mod tests {
    use super::checker::Access::{Missed, Read, Wrote};
    use super::*;
    use crate::queue::Moment;

    const X: Key = Key::List(0);
    const Y: Key = Key::List(1);

    /// Checks transactions that are given as start, end and accesses. Both keys end at version 1.
    fn is_accepted(history: &[(Moment, Moment, &[Access])]) -> bool {
        let transaction = |&(began, ended, accesses): &(Moment, Moment, &[Access])| Transaction {
            id: 0,
            began,
            ended: Some(ended),
            accesses: accesses.to_vec(),
        };
        let transactions: Vec<_> = history.iter().map(transaction).collect();
        check(&transactions, &[(X, 1), (Y, 1)].into()).is_ok()
    }

    #[test]
    fn read_may_miss_only_a_concurrent_write() {
        assert!(is_accepted(&[
            (1, 4, &[Wrote(X, 1)]),
            (3, 5, &[Read(X, 0)])
        ]));
        assert!(!is_accepted(&[
            (1, 2, &[Wrote(X, 1)]),
            (3, 5, &[Read(X, 0)])
        ]));
    }

    #[test]
    fn reads_that_go_back_are_rejected_even_if_the_writer_is_unknown() {
        assert!(is_accepted(&[(1, 2, &[Read(X, 0)]), (3, 4, &[Read(X, 1)])]));
        assert!(!is_accepted(&[
            (1, 2, &[Read(X, 1)]),
            (3, 4, &[Read(X, 0)])
        ]));
    }

    #[test]
    fn write_skew_is_rejected() {
        let (first, second) = ([Read(X, 0), Wrote(Y, 1)], [Read(Y, 0), Wrote(X, 1)]);
        assert!(!is_accepted(&[(1, 9, &first), (1, 9, &second)]));
    }

    #[test]
    fn read_of_half_a_transaction_is_rejected() {
        let (write, read) = ([Wrote(X, 1), Wrote(Y, 1)], [Read(X, 1), Read(Y, 0)]);
        assert!(!is_accepted(&[(1, 9, &write), (1, 9, &read)]));
    }

    #[test]
    fn lost_updates_are_rejected() {
        assert!(!is_accepted(&[
            (1, 9, &[Wrote(X, 1)]),
            (1, 9, &[Wrote(X, 1)])
        ]));
        assert!(!is_accepted(&[(1, 9, &[Wrote(X, 2)])]));
    }

    #[test]
    fn condition_may_fail_only_after_a_later_write_began() {
        assert!(is_accepted(&[
            (1, 4, &[Missed(X, 0)]),
            (3, 5, &[Wrote(X, 1)])
        ]));
        assert!(!is_accepted(&[
            (1, 2, &[Missed(X, 0)]),
            (3, 5, &[Wrote(X, 1)])
        ]));
        assert!(!is_accepted(&[(1, 2, &[Missed(X, 1)])]));
    }
}
