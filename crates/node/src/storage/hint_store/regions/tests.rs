//! Tests of the queues of region hints, on a simulated disk and clock.

use ringwood_env::faulty::CrashMode;
use ringwood_env::{FaultyDisk, ManualClock};
use ringwood_lsm::{Durability, Options};

use super::*;

const PARTITION: PartitionId = PartitionId::new(1);
const QUEUE: QueueId = QueueId {
    region: RegionId::new(1),
    partition: PARTITION,
};
const START: UnixMillis = 1_800_000_000_000;

struct Fixture {
    disk: FaultyDisk,
    clock: Arc<ManualClock>,
    hints: RegionHints,
}

impl Fixture {
    fn new() -> Self {
        Self::open(FaultyDisk::new(1), START)
    }

    fn open(disk: FaultyDisk, now: UnixMillis) -> Self {
        let options = Options {
            disk: Arc::new(disk.clone()),
            threads: 0,
            ..Options::new("/store")
        };
        let (db, clock) = (Db::open(options).unwrap(), Arc::new(ManualClock::new(now)));
        let partitions = PartitionCount::new(8).unwrap();
        let hints =
            RegionHints::open(db, Arc::<ManualClock>::clone(&clock), partitions, 1000).unwrap();
        hints.create_queues().unwrap();
        let fixture = Self { disk, clock, hints };
        fixture.route(false);
        fixture
    }

    /// Loses everything that is not synced, and opens the queues again at `now`.
    fn crash(self, now: UnixMillis) -> Self {
        self.disk.crash(CrashMode::LoseAll);
        Self::open(self.disk.image(1), now)
    }

    /// Makes the submitted changes durable. `Db::sync` would skip those that are still queued.
    fn sync(&self) {
        let mut batch = Batch::new();
        batch.delete(self.queues().keyspace.id(), b"none").unwrap();
        self.hints.db.write(&batch, Durability::Synced).unwrap();
    }

    fn queues(&self) -> &RegionQueues {
        self.hints.queues().unwrap()
    }

    fn route(&self, has_lost_queue: bool) {
        let to = Destination {
            region: QUEUE.region,
            is_serving: true,
        };
        let routed = self.queues().route(PARTITION, &[to], has_lost_queue);
        routed.unwrap();
    }

    fn limit_to(&self, hints: u64) {
        self.hints.configure(&Settings {
            hint_bytes_max: hints * format::hint_len(b"a"),
            ..Settings::default()
        });
    }

    /// Mints a write, and lets one second pass.
    fn mint(&self, request: &str, minter: u64) {
        let (db, origin) = (&self.hints.db, (PARTITION, Incarnation::new(minter)));
        let submit = |batch: &mut Batch| db.submit(batch, Durability::Synced);
        let ticket = (self.hints).submit(origin, &mut Batch::new(), || request.into(), submit);
        db.wait_for(ticket.unwrap()).unwrap();
        self.clock.advance(Duration::from_secs(1));
    }

    fn read(&self, len_max: u64) -> HintRun {
        self.queues().read(QUEUE, len_max).unwrap().unwrap()
    }

    fn state(&self) -> Option<QueueState> {
        self.queues().survey().pop()
    }

    fn since(&self) -> Option<UnixMillis> {
        self.state()?.since()
    }
}

#[test]
fn region_hints_1_queue_survives_a_crash_in_order() {
    let fixture = Fixture::new();
    ["a", "b", "c"].iter().for_each(|one| fixture.mint(one, 7));
    let first = fixture.read(1);
    assert_eq!(first.requests, ["a"]);
    fixture.queues().remove(&first, true).unwrap();
    fixture.mint("d", 8);

    let fixture = fixture.crash(START + 60_000);
    let state = fixture.state().unwrap();
    assert_eq!((state.count, state.len), (3, 3 * format::hint_len(b"a")));
    assert_eq!(state.since(), Some(START + 1000));
    assert!(!state.flag.is_raised());
    fixture.mint("e", 8);
    for (requests, minter) in [(["b", "c"], 7), (["d", "e"], 8)] {
        let run = fixture.read(u64::MAX);
        assert_eq!(run.requests, requests);
        assert_eq!(run.minter().get(), minter);
        fixture.queues().remove(&run, true).unwrap();
    }
    assert!(fixture.state().is_none() && !fixture.queues().has_work());
    let totals = fixture.queues().totals(QUEUE.region);
    assert_eq!(totals.queued_len.load(Relaxed), 0);
}

#[test]
fn region_hints_3_overflow_keeps_the_age_across_a_crash() {
    let fixture = Fixture::new();
    fixture.limit_to(1);
    ["a", "b", "c"].iter().for_each(|one| fixture.mint(one, 7));
    let totals = fixture.queues().totals(QUEUE.region);
    assert_eq!(totals.dropped.load(Relaxed), 2);

    let fixture = fixture.crash(START + 60_000);
    let run = fixture.read(u64::MAX);
    assert_eq!(run.requests, ["a"]);
    fixture.queues().remove(&run, true).unwrap();
    assert_eq!(fixture.since(), Some(START + 1000));
}

#[test]
fn one_namespace_cannot_take_all_room_of_a_region() {
    let fixture = Fixture::new();
    fixture.limit_to(40);
    let (busy, quiet) = ("\x03\0\x01\0\0\0", "\x03\0\x02\0\0\0");
    (0..40).for_each(|_| fixture.mint(busy, 7));
    assert!(fixture.state().unwrap().flag.is_raised());
    fixture.mint(quiet, 7);
    assert_eq!(fixture.read(u64::MAX).requests.pop().unwrap(), quiet);
}

#[test]
fn queue_stops_growing_before_it_fills_the_disk() {
    let fixture = Fixture::new();
    let stats = fixture.hints.db.statistics();
    let capacity = stats.disk_headroom + stats.log_disk_bytes + (1 << 30);
    fixture.disk.set_capacity(Some(capacity));
    fixture.hints.limit_to_free_space();
    let totals = fixture.queues().totals(QUEUE.region);
    for (queued_len, dropped) in [(1 << 29, 0), (capacity, 1)] {
        totals.queued_len.store(queued_len, Relaxed);
        fixture.mint("a", 7);
        assert_eq!(totals.dropped.load(Relaxed), dropped);
    }
    assert_eq!(fixture.state().unwrap().flag.since, Some(START + 1000));
}

#[test]
fn hint_that_would_overfill_the_log_record_is_dropped() {
    let fixture = Fixture::new();
    fixture.mint(&"a".repeat(1000), 7);
    let state = fixture.state().unwrap();
    assert_eq!((state.count, state.flag.since), (0, Some(START)));
}

#[test]
fn region_hints_2_rejected_hints_raise_the_flag() {
    let fixture = Fixture::new();
    fixture.mint("a", 7);
    let run = fixture.read(u64::MAX);
    fixture.queues().remove(&run, false).unwrap();
    fixture.sync();
    let state = fixture.crash(START + 60_000).state().unwrap();
    assert_eq!((state.count, state.since()), (0, Some(START)));
}

#[test]
fn catch_up_keeps_the_losses_that_follow_its_start() {
    let fixture = Fixture::new();
    fixture.limit_to(0);
    fixture.mint("a", 7);
    fixture.queues().begin_catch_up(QUEUE);
    fixture.mint("b", 7);
    fixture.queues().end_catch_up(QUEUE).unwrap();
    assert_eq!(fixture.since(), Some(START + 1000));
    fixture.queues().begin_catch_up(QUEUE);
    fixture.queues().end_catch_up(QUEUE).unwrap();
    fixture.sync();
    assert!(fixture.crash(START + 60_000).state().is_none());
}

#[test]
fn lag_of_a_lost_queue_is_unknown_until_a_catch_up_after_the_rebuild() {
    let fixture = Fixture::new();
    fixture.route(true);
    fixture.queues().begin_catch_up(QUEUE);
    fixture.route(false);
    fixture.queues().end_catch_up(QUEUE).unwrap();
    fixture.sync();

    let fixture = fixture.crash(START + 60_000);
    assert!(fixture.state().unwrap().flag.is_unknown);
    fixture.queues().begin_catch_up(QUEUE);
    fixture.queues().end_catch_up(QUEUE).unwrap();
    assert!(fixture.state().is_none());
}

#[test]
fn lag_is_unknown_after_the_clock_was_set_back() {
    let fixture = Fixture::new();
    fixture.mint("a", 7);
    assert!(fixture.crash(START - 1).state().unwrap().flag.is_unknown);
}

#[test]
fn limit_applies_while_a_serving_region_lacks_an_old_write() {
    let fixture = Fixture::new();
    fixture.mint("a", 7);
    fixture.mint("b", 7);
    assert!(!fixture.hints.is_lagging(), "there is no limit");
    fixture.hints.set_lag_max(2);
    assert!(!fixture.hints.is_lagging(), "the lag equals the limit");
    fixture.clock.advance(Duration::from_millis(1));
    assert!(fixture.hints.is_lagging());
    assert_eq!(
        fixture.hints.lagging_region(),
        Some(fixture.state().unwrap().id.region)
    );
    let run = fixture.read(u64::MAX);
    fixture.queues().remove(&run, true).unwrap();
    fixture.queues().survey();
    assert!(!fixture.hints.is_lagging());
}

#[test]
fn queue_of_a_removed_region_is_deleted() {
    let fixture = Fixture::new();
    fixture.limit_to(1);
    ["a", "b"].iter().for_each(|one| fixture.mint(one, 7));
    fixture.queues().route(PARTITION, &[], false).unwrap();
    assert!(fixture.state().is_none());
    fixture.sync();
    assert!(fixture.crash(START + 60_000).state().is_none());
}
