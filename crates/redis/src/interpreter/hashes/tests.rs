//! Tests of the passage of time in hashes, which the differential test cannot compare.

use ringwood_strong::program::MemoryStore;

use crate::collection::lifetime;
use crate::interpreter::tests::check;

#[test]
fn expired_field_is_missing_for_every_command() {
    let store = &mut MemoryStore::new(1000);
    check(
        store,
        &[
            ("hset h c 1 b 2 a 3", ":3"),
            ("hpexpire h 500 fields 2 c a", "*2 :1 :1"),
            ("hincrby h a 1", ":4"),
        ],
    );
    store.set_time(1500);
    check(
        store,
        &[
            ("hlen h", ":1"),
            ("hgetall h", "*2 $1 b $1 2"),
            ("hget h a", "$-1"),
            ("hscan h 0", "*2 $1 0 *2 $1 b"),
            ("hrandfield h -3", "*3 $1 b $1 b $1 b"),
            ("hdel h a", ":0"),
            ("hpersist h fields 1 a", "*1 :-2"),
            ("hset h c 5", ":1"),
            ("hkeys h", "*2 $1 b $1 c"),
            ("httl h fields 1 c", "*1 :-1"),
        ],
    );
}

#[test]
fn key_ends_with_its_last_field_and_keeps_its_own_expiry() {
    let store = &mut MemoryStore::new(1000);
    check(
        store,
        &[
            ("hsetex h px 500 fields 1 a 1", ":1"),
            ("pttl h", ":-1"),
            ("copy h ends", ":1"),
            ("copy h stays", ":1"),
            ("hset stays b 1", ":1"),
            ("pexpire h 900", ":1"),
            ("copy h persisted", ":1"),
            ("persist persisted", ":1"),
            ("hpexpire h 400 fields 1 a", "*1 :1"),
            ("pttl h", ":900"),
            ("hpersist h fields 1 a", "*1 :1"),
        ],
    );
    store.set_time(1500);
    check(store, &[("keys *", "*2 $1 h $5 stays"), ("pttl h", ":400")]);
}

#[test]
fn writes_reclaim_the_rows_of_expired_fields() {
    let store = &mut MemoryStore::new(1000);
    let pairs = Vec::from_iter((0..600).map(|n| format!("field:{n} v"))).join(" ");
    check(
        store,
        &[
            (&format!("hsetex h px 1 fields 600 {pairs}"), ":1"),
            ("hset h kept 0", ":1"),
        ],
    );
    store.set_time(2000);
    for round in 1..=10 {
        assert!(store.elements(b"h").count() > 0);
        check(
            store,
            &[
                ("hscan h 0 count 1000", "*2 $1 0 *2 $4 kept"),
                ("hrandfield h", "$4 kept"),
                ("hincrby h kept 1", &format!(":{round}")),
            ],
        );
    }
    assert_eq!(store.elements(b"h").count(), 0);
}

#[test]
fn random_choice_reaches_exactly_the_live_fields() {
    let store = &mut MemoryStore::new(1000);
    for n in 0..40 {
        check(
            store,
            &[(&format!("hsetex h px {} fields 1 {n} v", 1 + n % 2), ":1")],
        );
    }
    store.set_time(1001);
    check(
        store,
        &[("hrandfield h 19", "*19 "), ("hrandfield h -200", "*200 ")],
    );
}

#[test]
fn hash_that_outlives_its_fields_has_no_dump() {
    let store = &mut MemoryStore::new(1000);
    check(store, &[("hsetex h px 1 fields 1 f v", ":1")]);
    lifetime::set_expiry(store, &"h".into(), None, 9000).unwrap();
    store.set_time(2000);
    check(store, &[("dump h", "$-1")]);
}
