//! Leases whose keys are not at the position of their id.

use super::*;

/// Returns a splitting shard with a lease from before the conversion, which has a key in each of `children`.
fn earlier_lease(children: &[usize]) -> (Family, LeaseId) {
    let mut family = Family::new();
    let keys = Vec::from_iter(children.iter().map(|&child| family.key(child, 0)));
    let mut parent = Replicas::of(0, 2);
    let lease = parent.grant(60);
    for key in keys {
        parent
            .run(put_with(&key, Expiry::Never, Some(lease)))
            .unwrap();
    }
    parent.wait(40_000);
    family.shards[PARENT] = parent;
    family.publish();
    (family, lease)
}

#[test]
fn earlier_lease_follows_its_key_with_its_remaining_time() {
    let (mut family, lease) = earlier_lease(&[UPPER]);
    let key = family.key(UPPER, 0);
    let rewrite = put_with(&key, Expiry::Never, Some(lease));
    family.shards[PARENT].run(rewrite.clone()).unwrap();
    family.finish();

    let [.., lower, upper] = &mut family.shards;
    let moved = Error::LeaseMoved {
        position: lower.sharding.position(key.as_bytes()),
    };
    let grant = Operation::Grant {
        lease: NewLease::Chosen { id: lease },
        ttl_seconds: 1,
    };
    assert_eq!(lower.remaining_ms(lease), Err(moved.clone()));
    assert_eq!(lower.run(grant), Err(moved));
    assert_eq!(upper.remaining_ms(lease), Ok(20_000));
    upper.run(rewrite.clone()).unwrap();
    upper.wait(20_000);
    assert_eq!(upper.get(&key), None);
    assert_eq!(upper.run(rewrite), Err(Error::LeaseNotFound { lease }));
}

#[test]
fn lease_with_keys_in_both_halves_aborts_the_split_before_the_copy() {
    let (mut family, _) = earlier_lease(&[LOWER, UPPER]);
    assert_eq!(family.abort(), AbortReason::LeaseSpansBoth);
    assert_eq!(family.shards[LOWER].copied_rows(), []);
}

#[test]
fn later_lease_covers_only_its_routing_group() {
    let mut family = Family::new();
    let lease = family.shards[PARENT].grant(60);
    for shard in [PARENT, NEIGHBOUR] {
        let put = put_with(&family.key(shard, 0), Expiry::Never, Some(lease));
        assert_eq!(
            family.shards[shard].run(put),
            Err(Error::LeaseOfOtherShard { lease })
        );
    }
}
