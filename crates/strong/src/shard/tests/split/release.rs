//! A retired parent releases its rows long before its history ends.

use super::*;

const DELAY_MILLIS: u64 = 5000;

/// Returns a family whose parent has retired with a key and an element for each of the `kinds`.
fn retired(kinds: &[Kind]) -> Family {
    let mut family = Family::new();
    family.settings.retention = Duration::MAX;
    family.settings.release_after = Duration::from_millis(DELAY_MILLIS);
    for (number, &kind) in kinds.iter().enumerate() {
        let id = CollectionId {
            revision: Revision::new(number as u64),
            number: u32::from(kind == Kind::CHUNKED) * CollectionId::REVERSIBLE,
        };
        let mut effects = Effects::default();
        effects.put_row(
            Table::Elements,
            id.row_key(&Chunked::row(0)),
            vec![kind.0; 1000].into(),
        );
        let (key, parent) = (family.key(PARENT, number), &mut family.shards[PARENT]);
        parent.run(put(&key, "value")).unwrap();
        parent.call(On::Leader, |shard, context, out| {
            shard.serve(context, out, |server| {
                server.turn.append(effects, true);
            });
        });
    }
    family.finish();
    family
}

/// Returns the kind of each element that the parent stores.
fn elements(family: &mut Family) -> Vec<Kind> {
    let rows = family.shards[PARENT].copied_rows().into_iter();
    let elements = rows.filter(|(key, _)| key[0] == Table::Elements as u8);
    elements.map(|(_, value)| Kind(value[0])).collect()
}

#[test]
fn split_8_retired_parent_releases_its_rows_once_and_keeps_its_events() {
    let mut family = retired(&[Kind(1); 3]);
    family.run_millis(DELAY_MILLIS / 2);
    let parent = &mut family.shards[PARENT];
    assert!(parent.stored_tables().contains(&Table::Keys));
    let events = parent.events(Revision::NONE);

    family.run_millis(DELAY_MILLIS);
    let parent = &mut family.shards[PARENT];
    assert_eq!(parent.stored_tables(), [Table::Usage, Table::Split]);
    assert_eq!((events.len(), parent.events(Revision::NONE)), (3, events));
    parent.restart();
    family.review(PARENT);
    let parent = &family.shards[PARENT];
    for replica in [&parent.leader, &parent.follower] {
        assert!(replica.split_rows().is_released() && !replica.is_open());
        assert_eq!(replica.usage(), Usage::default());
    }
    let last = parent.last();
    family.run_millis(1000);
    assert_eq!(family.shards[PARENT].last(), last);
}

#[test]
fn released_parent_does_not_deny_an_earlier_attempt() {
    let mut family = Family::new();
    family.settings.retention = Duration::MAX;
    family.settings.release_after = Duration::from_millis(DELAY_MILLIS);
    let keyed = all([increment(&family.key(PARENT, 0), 1)]).with_idempotency_key(bytes("once"));
    family.shards[PARENT].transact(keyed.clone()).unwrap();
    family.finish();
    family.run_until(|family| family.shards[PARENT].follower.split_rows().is_released());
    assert_eq!(family.shards[PARENT].transact(keyed), Err(Error::NotLeader));
}

#[test]
fn split_8_chunks_of_reversible_strings_stay_even_if_they_exceed_an_entry() {
    let (string, hash) = (Kind::CHUNKED, Kind(1));
    for (entry_len_max, kept) in [
        (1 << 20, &[string, string][..]),
        (3000, &[hash, string, string]),
    ] {
        let mut family = retired(&[hash, string, hash, hash, string, hash]);
        family.shards[PARENT].context.entry_len_max = entry_len_max;
        family.run_until(|family| family.shards[PARENT].follower.split_rows().is_released());
        assert_eq!(elements(&mut family), kept);
    }
}
