//! Past versions and range reads, checked against the states that the shard really had.

use ringwood_env::SeededRandom;
use ringwood_types::Epoch;

use super::*;

const KEEP_MS: u64 = 400;
/// Zero bytes and shared prefixes test the order of the escaped keys.
const KEYS: [&str; 6] = ["a", "a\0", "a\0\0", "a\0\x01", "a\x01", "b"];

impl Replicas {
    fn with_past() -> Self {
        let mut shard = Self::new();
        shard.pass(1000);
        shard.keep_versions_for(Some(KEEP_MS));
        shard.commit();
        shard
    }

    pub(super) fn keep_versions_for(&mut self, millis: Option<u64>) {
        self.context.keep_versions_ms = millis;
        let settings = SplitSettings {
            chunk_len: 600,
            load_len_min: u64::MAX,
            retention: Duration::ZERO,
            release_after: Duration::MAX,
        };
        self.call(On::Leader, |shard, context, out| {
            _ = shard.review_split(context, settings, out)
        });
    }

    pub(super) fn get_at(&mut self, key: &str, at: Moment) -> Result<Option<Record>, Error> {
        record(
            self.ask(
                On::Leader,
                PastRequest::Get {
                    key: bytes(key),
                    at,
                }
                .into(),
            )
            .0,
        )
    }

    fn scan_at(&mut self, mut scan: Scan, at: Moment) -> Result<Vec<Item>, Error> {
        let mut items = Vec::new();
        loop {
            let page = page(
                self.ask(
                    On::Leader,
                    PastRequest::Scan {
                        scan: scan.clone(),
                        at,
                    }
                    .into(),
                )
                .0,
            )?;
            items.extend(page.items);
            match page.resume_after {
                Some(last) => scan.range = scan.rest_after(&last),
                None => return Ok(items),
            }
        }
    }

    fn versions(&mut self, key: &str, before: Option<Revision>, limit: u32) -> VersionPage {
        match self
            .ask(
                On::Leader,
                PastRequest::Versions {
                    key: bytes(key),
                    before,
                    limit,
                }
                .into(),
            )
            .0
        {
            Ok(ShardResponse::Versions { page }) => *page,
            other => panic!("{other:?}"),
        }
    }

    /// Flushes the engine, and runs the compactions that it asks for.
    fn flush(&self) {
        let db = &self.store.db;
        db.flush().unwrap();
        while let Some(job) = db.next_job() {
            db.run(job).unwrap();
        }
    }

    fn present(&self) -> Moment {
        Moment::Revision {
            revision: self.last(),
        }
    }

    fn items(&mut self) -> Vec<Item> {
        self.scan(On::Leader, first(10_000)).unwrap().items
    }
}

fn write_randomly(shard: &mut Replicas, random: &SeededRandom) {
    let key = *random.pick(&KEYS);
    // The larger values go to a value log.
    let value = random
        .below(10)
        .to_string()
        .repeat(*random.pick(&[0, 1, 1, 9000]));
    let run = |line: String| Operation::Run {
        program: Script::program(&[&line]),
    };
    let operation = match random.below(12) {
        0 => Operation::Delete { key: bytes(key) },
        1 => Operation::DeleteRange {
            range: KeyRange::prefix(bytes(key)),
        },
        2 => put_with(key, Expiry::After { millis: 30 }, None),
        3 => run(format!("put {key} 1 head,set {key} 0 element")),
        4 => run(format!("rename {key} {}", random.pick(&KEYS))),
        _ => put(key, &value),
    };
    // With twenty versions of a key, a cursor seeks.
    let repeats = shard.context.step_work == usize::MAX && random.chance(0.3);
    for _ in 0..if repeats { 20 } else { 1 } {
        shard.run(operation.clone()).unwrap();
    }
}

fn range(read: RangeRead) -> Operation {
    Operation::Range {
        read: Box::new(read),
    }
}

#[test]
#[ignore = "slow"]
fn window_1_every_moment_in_the_window_has_its_state() {
    let random = SeededRandom::new(1);
    let mut shard = Replicas::with_past();
    let mut states = Vec::new();
    let mut refused = 0;
    for _ in 0..300 {
        // A new turn has a new budget.
        shard.pass(1);
        shard.context.step_work = *random.pick(&[usize::MAX, 2048]);
        write_randomly(&mut shard, &random);
        shard.context.step_work = usize::MAX;
        let mut items = shard.items();
        for item in items
            .iter_mut()
            .filter(|item| item.record.collection.is_some())
        {
            item.record = item.record.clone().into_marker();
        }
        states.push((shard.last(), shard.context.now.wall, items));
        shard.pass(1);
        shard.wait(random.below(20));
        match random.below(12) {
            0 => {
                shard.restart();
                shard.keep_versions_for(Some(KEEP_MS));
            }
            1 => shard.flush(),
            2..5 => drop(shard.stored_tables()),
            5..8 => shard.commit(),
            _ => {}
        }

        let (revision, time, mut expected) = random
            .pick(&states[states.len().saturating_sub(70)..])
            .clone();
        let at = *random.pick(&[Moment::Revision { revision }, Moment::Time { time }]);
        let mut scan = first(*random.pick(&[1, 100]));
        scan.reverse = random.chance(0.5);
        scan.range = KeyRange::prefix(bytes(random.pick::<&str>(&["", "", "a", "a\0"])));
        let found = shard.scan_at(scan.clone(), at);
        if let Err(Error::BeforeWindow { .. }) = found {
            assert!(time + KEEP_MS <= shard.context.now.wall);
            refused += 1;
            continue;
        }
        let key = *random.pick(&KEYS);
        let item = expected.iter().find(|item| item.key == key);
        assert_eq!(
            shard.get_at(key, at),
            Ok(item.map(|item| item.record.clone()))
        );
        expected.retain(|item| scan.range.contains(&item.key));
        if scan.reverse {
            expected.reverse();
        }
        assert_eq!(found.as_ref(), Ok(&expected), "{scan:?} at {at:?}");

        let read = RangeRead {
            at: Some(revision),
            descending: scan.reverse,
            count: true,
            ..RangeRead::new(scan.range, 1)
        };
        let count = expected.len() as u64;
        expected.truncate(1);
        assert_eq!(
            shard.run(range(read)),
            Ok(OpResult::Range {
                items: expected,
                count: Some(count),
                more: count > 1
            })
        );
    }
    assert!((20..150).contains(&refused), "{refused}");
    shard.commit();
    assert_eq!(shard.leader.digest(), shard.follower.digest());
}

#[test]
fn versions_include_deletions_and_the_record_from_before_the_window() {
    let mut shard = Replicas::new();
    shard.run(put("k", "old")).unwrap();
    let oldest = shard.present();
    assert_eq!(shard.get_at("k", oldest), Err(Error::VersionsNotKept));
    let lease = shard.grant(60);
    shard.keep_versions_for(Some(KEEP_MS));
    for operation in [
        put_with("k", Expiry::Never, Some(lease)),
        Operation::Revoke { lease },
        put("k", "newer"),
    ] {
        shard.pass(10);
        shard.run(operation).unwrap();
    }
    let mut page = shard.versions("k", None, 3);
    let rest = shard.versions("k", page.next, 3);
    assert_eq!(rest.next, None);
    page.versions.extend(rest.versions);
    let listed = Vec::from_iter(
        page.versions
            .iter()
            .map(|one| (one.time, one.deleted, one.version, one.size)),
    );
    assert_eq!(
        listed,
        [
            (Some(30), None, 1, 5),
            (Some(20), Some(DeleteCause::LeaseEnded), 0, 0),
            (Some(10), None, 2, 0),
            (None, None, 1, 3)
        ]
    );
    let old = shard.get_at("k", oldest).unwrap().unwrap();
    assert_eq!(old.value, "old");

    let readable = Box::new(page.readable);
    assert_eq!(
        shard.get_at("other", oldest),
        Err(Error::BeforeWindow {
            readable: readable.clone()
        })
    );
    for at in [
        Moment::Revision {
            revision: shard.last().next(),
        },
        Moment::Time { time: u64::MAX },
    ] {
        assert_eq!(
            shard.get_at("k", at),
            Err(Error::FutureMoment {
                readable: readable.clone()
            })
        );
    }
    let events = shard.events(Revision::NONE);
    assert_eq!(
        [0, 1, 3].map(|at| events[at].previous.clone()),
        [
            Previous::Unknown,
            Previous::Record(old.into()),
            Previous::Absent
        ]
    );
    assert_eq!(
        Vec::<Event>::decode(&Encoded::to_vec(&events)).unwrap(),
        events
    );
}

#[test]
fn window_2_time_that_was_read_keeps_its_state_under_a_slower_leader() {
    let mut shard = Replicas::with_past();
    let at = Moment::Time { time: 1050 };
    let early = shard.submit(
        On::Leader,
        PastRequest::Get {
            key: bytes("k"),
            at,
        }
        .into(),
    );
    shard.wait(50);
    shard.run(put("k", "1")).unwrap();
    shard.wait(1);
    let seen = record(shard.response(early).unwrap().0);
    assert_eq!(seen, Ok(shard.get("k")));
    shard.restart();
    shard.context.now.wall = 1010;
    shard.run(put("k", "2")).unwrap();
    assert_eq!(shard.get_at("k", at), seen);
}

#[test]
fn window_3_memory_and_disk_level_off_under_overwrites_and_an_idle_shard_prunes() {
    let random = SeededRandom::new(1);
    let mut shard = Replicas::with_past();
    let mut sizes = Vec::new();
    for _ in 0..12 {
        for _ in 0..KEEP_MS / 4 {
            let value =
                Bytes::from_iter((0..64).flat_map(|_| random.below(u64::MAX).to_le_bytes()));
            shard.run(Operation::put(bytes("k"), value)).unwrap();
            shard.wait(4);
        }
        shard.stored_tables();
        assert_eq!(shard.leader.unwritten_len(), 0);
        assert!(
            shard
                .leader
                .tenure
                .timers
                .past
                .window()
                .unwrap()
                .periods
                .len()
                <= 6
        );
        assert!((40_000..90_000).contains(&shard.follower.past_len()));
        shard.flush();
        sizes.push(shard.store.keyspace.approximate_len(&[], &[1]).unwrap());
    }
    assert!(
        sizes[6..].iter().min().unwrap() < &(2 * sizes[0]),
        "{sizes:?}"
    );
    shard.wait(2 * KEEP_MS);
    assert_eq!(shard.stored_rows(Table::Past), 1);
    assert_eq!(
        (shard.follower.past_len(), shard.leader.next_deadline()),
        (0, None)
    );
}

#[test]
fn window_4_window_follows_the_policy_of_the_latest_view() {
    let mut shard = Replicas::with_past();
    let empty = shard.present();
    shard.run(put("k", "1")).unwrap();
    shard.context.epoch = Epoch::new(5);
    shard.keep_versions_for(Some(100 * KEEP_MS));
    shard.restart();
    shard.context.epoch = Epoch::new(4);
    for outdated in [None, Some(KEEP_MS)] {
        shard.keep_versions_for(outdated);
        shard.wait(20 * KEEP_MS);
        assert_eq!(shard.get_at("k", empty), Ok(None));
    }
    shard.context.epoch = Epoch::new(6);
    shard.wait(1000);
    assert!(matches!(
        shard.get_at("k", empty),
        Err(Error::BeforeWindow { .. })
    ));
    shard.run(put("k", "2")).unwrap();
    shard.keep_versions_for(None);
    assert_eq!(
        (shard.stored_rows(Table::Past), shard.follower.past_len()),
        (0, 0)
    );
}

#[test]
fn window_1_floor_rises_on_request_and_at_an_unrecorded_change() {
    let long_key = "\0".repeat(limits::KEY_LEN_MAX);
    let transact = |operation| ShardRequest::Transact {
        transaction: all([operation]),
    };
    for request in [
        transact(Operation::Run {
            program: Script::program(&["clear,put new 0 1"]),
        }),
        transact(Operation::Delete {
            key: bytes(&long_key),
        }),
        PastRequest::RaiseFloor {
            revision: Revision::new(4),
        }
        .into(),
    ] {
        let mut shard = Replicas::new();
        shard.run(put(&long_key, "")).unwrap();
        shard.keep_versions_for(Some(KEEP_MS));
        assert!(matches!(
            shard.run(put(&long_key, "")),
            Err(Error::Invalid { .. })
        ));
        let before = shard.present();
        shard
            .run(put(&"k".repeat(limits::KEY_LEN_MAX), "1"))
            .unwrap();
        shard.ask(On::Leader, request).0.unwrap();
        let after = shard.present();
        let items = shard.items();
        shard.run(put("new", "2")).unwrap();
        shard.stored_tables();
        assert!(matches!(
            shard.scan_at(first(9), before),
            Err(Error::BeforeWindow { .. })
        ));
        assert!(shard.scan_at(first(1), after) == Ok(items));
    }
}

#[test]
fn replaced_values_beyond_one_entry_are_refused_divided_or_marked() {
    const COUNT: usize = 20;
    let keys = Vec::from_iter((0..COUNT).map(|n| format!("k{n}")));
    let kept_after = |delete: &dyn Fn(&mut Replicas, LeaseId)| {
        let mut shard = Replicas::with_past();
        shard.context.entry_len_max = 16 << 10;
        let lease = shard.grant(60);
        for key in &keys {
            let put = Put {
                key: bytes(key),
                value: vec![7; 2000].into(),
                expiry: Expiry::After { millis: 50 },
                lease: Some(lease),
                content_type: None,
            };
            shard.run(Operation::Put { put }).unwrap();
        }
        let at = shard.present();
        let refused = shard.run(Operation::DeleteRange {
            range: KeyRange::ALL,
        });
        assert_eq!(refused, Err(Limit::EntryLen { max: 16 << 10 }.into()));
        delete(&mut shard, lease);
        shard.commit();
        assert_eq!(shard.leader.usage().keys, 0);
        assert!(
            shard
                .log
                .iter()
                .flatten()
                .all(|entry| entry.len() <= 16 << 10)
        );
        let items = shard.scan_at(first(100), at).unwrap();
        assert_eq!(
            Vec::from_iter(items.iter().map(|item| item.record.size())),
            [2000; COUNT]
        );
        items.iter().filter(|item| item.record.is_kept()).count()
    };
    assert_eq!(kept_after(&|shard, _| shard.wait(300)), COUNT);
    assert_eq!(
        kept_after(&|shard, _| (0..COUNT).for_each(|_| drop(shard.script(&["evict none"])))),
        COUNT
    );
    let staged = |shard: &mut Replicas, _: LeaseId| {
        let mut program = Script::program(&[&format!("delete {}", keys.join(",delete "))]);
        program.string_len_max = 1;
        let transaction = all([Operation::Run { program }]);
        shard.submit(On::Leader, ShardRequest::Transact { transaction });
        for _ in 0..COUNT {
            shard.commit();
            shard.wait(1);
        }
        let [first, last] = ["k0", "k9"].map(|key| shard.versions(key, None, 1).versions[0]);
        assert!(first.revision < last.revision && first.time == last.time);
    };
    assert_eq!(kept_after(&staged), COUNT);
    for (is_disk_full, expected) in [(false, 1..COUNT), (true, 0..1)] {
        let kept = kept_after(&|shard, lease| {
            shard.context.is_disk_full = is_disk_full;
            shard.run(Operation::Revoke { lease }).unwrap();
        });
        assert!(expected.contains(&kept), "{kept}");
    }
}

#[test]
fn quota_refuses_an_overwrite_but_not_a_delete_or_a_lease() {
    let mut shard = Replicas::with_past();
    shard.run(put("k", "1")).unwrap();
    shard.context.is_quota_reached = true;
    shard.grant(60);
    assert_eq!(shard.run(put("k", "2")), Err(Error::QuotaExceeded));
    shard.run(Operation::Delete { key: bytes("k") }).unwrap();
}

#[test]
fn page_continues_after_more_unwritten_keys_than_it_copies() {
    let mut shard = Replicas::with_past();
    shard.transact(all([put("a", "1"), put("z", "1")])).unwrap();
    let at = shard.present();
    let items = shard.items();
    shard
        .transact(all((0..600).map(|n| put(&format!("k{n}"), ""))))
        .unwrap();
    assert_eq!(shard.scan_at(first(10), at), Ok(items));
}

#[test]
#[ignore = "slow"]
fn range_read_orders_limits_and_counts_the_state_after_earlier_operations() {
    let random = SeededRandom::new(2);
    let mut shard = Replicas::new();
    for _ in 0..300 {
        write_randomly(&mut shard, &random);
        shard.pass(5);
        if random.chance(0.1) {
            shard.stored_tables();
            shard.flush();
        }
        let newest = Revision::new(shard.last().get() + random.below(4));
        let read = RangeRead {
            sort_by: *random.pick(&[
                SortBy::Key,
                SortBy::Key,
                SortBy::Version,
                SortBy::Created,
                SortBy::Revision,
                SortBy::Value,
            ]),
            descending: random.chance(0.5),
            keys_only: random.chance(0.3),
            count: random.chance(0.5),
            created: (Revision::NONE, newest),
            ..RangeRead::new(KeyRange::prefix(bytes("a")), *random.pick(&[0, 1, 2, 9]))
        };
        let [written, deleted] = [(); 2].map(|()| *random.pick(&KEYS));
        let operations = [
            put(written, "5"),
            Operation::Delete {
                key: bytes(deleted),
            },
            range(read.clone()),
        ];
        let found = shard.transact(all(operations)).unwrap().results.remove(2);

        let mut items = shard.items();
        items.retain(|item| read.range.contains(&item.key));
        let count = read.count.then_some(items.len() as u64);
        items.retain(|item| item.record.created <= newest);
        // Ties end up in the ascending order of their keys.
        if read.descending && read.sort_by != SortBy::Key {
            items.reverse();
        }
        match read.sort_by {
            SortBy::Key => {}
            SortBy::Version => items.sort_by_key(|item| item.record.version),
            SortBy::Created => items.sort_by_key(|item| item.record.created),
            SortBy::Revision => items.sort_by_key(|item| item.record.revision),
            SortBy::Value => items.sort_by_key(|item| item.record.value.clone()),
        }
        if read.descending {
            items.reverse();
        }
        let more = items.len() > read.limit as usize;
        items.truncate(read.limit as usize);
        items
            .iter_mut()
            .filter(|_| read.keys_only)
            .for_each(|item| item.record.value.clear());
        assert_eq!(found, OpResult::Range { items, count, more }, "{read:?}");
    }
}

#[test]
fn joined_string_is_kept_and_a_large_value_is_marked() {
    let mut shard = Replicas::with_past();
    let run = |line| {
        let mut program = Script::program(&[line]);
        program.string_len_max = 4;
        Operation::Run { program }
    };
    shard
        .run(run("put s 254 \x01\x02\x01,set s \0\0\0\0\0\0\0\0 ab"))
        .unwrap();
    let manifest = Put {
        key: bytes("big"),
        value: (1_u8, (0_u128, 77_u64)).to_vec().into(),
        content_type: Some(MANIFEST_CONTENT_TYPE.into()),
        ..Put::default()
    };
    shard.run(Operation::Put { put: manifest }).unwrap();
    let at = shard.present();
    // The first round reads the present records, and the second the replaced ones.
    for _ in 0..2 {
        let [string, large] = ["s", "big"].map(|key| shard.get_at(key, at).unwrap().unwrap());
        assert_eq!((string.kind(), string.value), (Kind::PLAIN, bytes("ab")));
        assert_eq!(
            (large.is_kept(), large.size(), large.value.len()),
            (false, 77, 0)
        );
        shard.run(run("set s \0\0\0\0\0\0\0\0 cd")).unwrap();
        shard.run(put("big", "small")).unwrap();
    }
    shard.context.is_quota_reached = true;
    shard.run(run("set s \0\0\0\0\0\0\0\0 ef")).ok();
    assert_eq!(shard.get("s").unwrap().value, "cd");
}

#[test]
fn window_2_leader_without_the_time_of_a_peer_logs_no_time() {
    let mut shard = Replicas::with_past();
    shard.run(put("k", "1")).unwrap();
    let confirmed = shard.context.now;
    shard.context.now = Now {
        wall: 0,
        uncertainty_ms: 1 << 40,
        ..confirmed
    };
    shard.keep_versions_for(Some(KEEP_MS));
    assert_eq!(shard.run(put("k", "2")), Err(Error::NotLeader));
    shard.context.now = confirmed;
    shard.run(put("k", "3")).unwrap();
    assert_eq!(
        shard.versions("k", None, 1).versions[0].time,
        Some(confirmed.wall)
    );
}

#[test]
fn window_3_idle_shard_keeps_the_whole_window_after_a_clearing() {
    let mut shard = Replicas::with_past();
    shard.script(&["clear"]);
    let time = shard.context.now.wall;
    shard.wait(KEEP_MS);
    assert_eq!(shard.get_at("k", Moment::Time { time }), Ok(None));
}

#[test]
fn range_read_across_shards_counts_only_its_final_items_towards_the_size_limit() {
    let mut pair = super::commit::Pair::new();
    pair.home
        .run(put(&pair.home_key, &"b".repeat(5 << 20)))
        .unwrap();
    pair.other
        .run(put(&pair.other_key, &"a".repeat(5 << 20)))
        .unwrap();
    let read = RangeRead {
        sort_by: SortBy::Value,
        keys_only: true,
        count: true,
        ..RangeRead::new(KeyRange::ALL, 1)
    };
    let transaction = all([range(read)]);
    let id = pair
        .home
        .submit(On::Leader, ShardRequest::Transact { transaction });
    pair.exchange();
    let result = verdict(pair.home.response(id).unwrap().0)
        .unwrap()
        .results
        .remove(0);
    let mut items = pair.other.items();
    items[0].record.value.clear();
    assert!(
        result
            == OpResult::Range {
                items,
                count: Some(2),
                more: true
            }
    );
}

#[test]
fn window_3_unconfirmed_time_neither_deletes_versions_nor_dates_later_ones() {
    const YEAR_MS: u64 = 365 * 86_400_000;
    let mut shard = Replicas::with_past();
    shard.run(put("k", "1")).unwrap();
    shard.run(put("k", "2")).unwrap();
    shard.wait(KEEP_MS / 2);
    shard.run(put("k", "3")).unwrap();
    let floor = |shard: &Replicas| shard.leader.tenure.timers.past.window().unwrap().floor;
    let (before, right) = (floor(&shard), shard.context.now.wall);
    shard.context.now.wall += YEAR_MS;
    shard.context.now.presumed_ms = YEAR_MS;
    shard.wait(KEEP_MS / 2);
    assert_eq!(floor(&shard), before);
    assert!(shard.leader.tenure.timers.past.clock() <= right + KEEP_MS / 2);

    shard.context.now.presumed_ms = 0;
    shard.wait(2 * KEEP_MS + 20_000);
    assert!(floor(&shard).revision > before.revision);
}
