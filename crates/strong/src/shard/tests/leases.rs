//! The checkpoints that pass the remaining time of a lease to the next leader.

use super::*;

impl Replicas {
    pub(super) fn remaining_ms(&mut self, lease: LeaseId) -> Result<u64, Error> {
        let keep_alive = false;
        match self
            .ask(On::Leader, ShardRequest::Lease { lease, keep_alive })
            .0?
        {
            ShardResponse::Lease { remaining_ms, .. } => Ok(remaining_ms),
            other => panic!("{other:?}"),
        }
    }

    fn keep_alive(&mut self, lease: LeaseId) -> Barrier {
        let keep_alive = true;
        let (response, barrier) = self.ask(On::Leader, ShardRequest::Lease { lease, keep_alive });
        response.map(|_| barrier).unwrap()
    }
}

/// Returns a shard with a lease of 10 s that has a committed checkpoint of 4 s.
fn idle_lease() -> (Replicas, LeaseId) {
    let mut shard = Replicas::new();
    let lease = shard.grant(10);
    shard.wait(6_000);
    shard.commit();
    (shard, lease)
}

#[test]
fn abandoned_lease_ends_despite_frequent_restarts_and_leaves_no_row() {
    let mut shard = Replicas::new();
    let lease = shard.grant(10);
    for expected in [10_000, 7_000, 4_000, 1_000] {
        shard.wait(3_000);
        shard.restart();
        assert_eq!(shard.remaining_ms(lease), Ok(expected));
    }
    shard.wait(1_000);
    assert_eq!(shard.stored_tables(), []);
}

#[test]
fn punctual_keep_alives_append_nothing() {
    let mut shard = Replicas::new();
    let (lease, granted) = (shard.grant(10), shard.last());
    for _ in 0..10 {
        shard.wait(3_400);
        shard.keep_alive(lease);
    }
    assert_eq!(shard.last(), granted);
}

#[test]
fn leases_1_every_keep_alive_awaits_the_deletion_of_the_checkpoint() {
    let (mut shard, lease) = idle_lease();
    let deletion = Barrier::Confirmed(shard.last().next());
    assert_eq!([(); 2].map(|()| shard.keep_alive(lease)), [deletion; 2]);
    shard.restart();
    assert_eq!(shard.remaining_ms(lease), Ok(10_000));
}

#[test]
fn leases_2_checkpoint_from_before_a_loss_is_ignored() {
    for (gap, expected) in [(1, 4_000), (Revision::GAP_AFTER_LOSS, 10_000)] {
        let (mut shard, lease) = idle_lease();
        let revision = Revision::new(shard.last().get() + gap);
        shard.leader.apply(revision, None).unwrap();
        shard.call(On::Leader, |one, context, out| {
            one.lead(context, out).unwrap()
        });
        assert_eq!(shard.remaining_ms(lease), Ok(expected));
    }
}

#[test]
fn no_checkpoint_is_logged_for_a_legacy_lease_or_on_a_full_disk() {
    for is_legacy in [true, false] {
        let mut shard = Replicas::new();
        match is_legacy {
            true => shard.grant_legacy(10),
            false => shard.grant(10),
        };
        shard.context.is_disk_full = !is_legacy;
        shard.wait(9_000);
        assert_eq!(shard.stored_tables(), [Table::Leases]);
    }
}
