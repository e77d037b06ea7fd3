//! Log rows with several entries: their truncation, their trimming and their part in a snapshot.

use ringwood_env::SeededRandom;
use ringwood_lsm::{Batch, Durability, ReadOptions};
use ringwood_protocol::Time;
use ringwood_protocol::raft::{Index, Payload, Persist, Term};

use super::*;
use crate::format::Slot;
use crate::log::{self, CopyRecord, Entry, LogWriter, Position, Store};
use crate::snapshot::{Incoming, Outgoing, Permits, Step};

/// Returns the number of the rows of `slot` that end within `first..=last`.
pub(super) fn count_rows(store: &Store, slot: Slot, first: Index, last: Index) -> usize {
    let (start, end) = (
        log::entry_key(slot, first),
        log::entry_key(slot, last.next()),
    );
    let mut rows = log::seek(&store.log, &start, &end, &ReadOptions::default()).unwrap();
    std::iter::from_fn(|| rows.valid().then(|| rows.next().unwrap())).count()
}

/// Checks that `slot` has the entries `expected` after `floor`, and no row outside of them.
fn assert_log(store: &Store, slot: Slot, floor: Index, expected: &[Entry]) {
    let last = floor.plus(expected.len() as u64);
    let stored = store.entries(slot, (floor, last), usize::MAX, &ReadOptions::default());
    assert_eq!(stored.unwrap().as_deref(), Some(expected));
    assert_eq!(count_rows(store, slot, Index::ZERO, floor), 0);
    assert_eq!(count_rows(store, slot, last.next(), last.plus(100)), 0);
}

/// Transfers a snapshot of a copy into a new slot of the same store.
fn copy_of(cluster: &Cluster, record: &CopyRecord) -> Slot {
    let (store, now) = (&cluster.process(0).store, Time::ZERO);
    let group = cluster.metadata.group();
    let permit = || {
        Permits::new(1)
            .acquire(&group, record.member.host())
            .unwrap()
    };
    let chunk_len = 200;
    let mut outgoing = Outgoing::start(
        store,
        record.slot,
        1,
        Index::ZERO,
        None,
        chunk_len,
        permit(),
    );
    let (slot, mut incoming) = (store.allocate(), None::<Incoming>);
    while let Some(step) = outgoing.poll(now) {
        match (step, &mut incoming) {
            (Step::Read(cursor), _) => outgoing.on_read(now, cursor.read()).unwrap(),
            (Step::Send(chunk), Some(incoming)) => assert_eq!(incoming.on_chunk(now, chunk), None),
            (Step::Send(offer), None) => {
                let record = CopyRecord {
                    slot,
                    ..record.clone()
                };
                incoming = Some(Incoming::new(now, offer, record, usize::MAX, permit()));
            }
        }
        if let Some(incoming) = incoming.as_mut().filter(|one| one.has_writes()) {
            let mut batch = Batch::new();
            incoming.write(store, &mut batch, usize::MAX).unwrap();
            store.db.write(&batch, Durability::Buffered).unwrap();
            outgoing.on_receipt(now, incoming.written().unwrap());
        }
    }
    assert!(incoming.unwrap().is_complete());
    slot
}

#[test]
pub(super) fn log_1_rows_survive_truncations_trims_restarts_and_snapshots() {
    let mut cluster = Cluster::new(1, 1, 1);
    cluster.converge();
    let (store, random) = (&cluster.process(0).store, SeededRandom::new(1));
    let below = |end: usize| usize::try_from(random.below(end as u64)).unwrap();
    let mut record = store.copies().unwrap().remove(0);
    (record.slot, record.last, record.applied.position) =
        (store.allocate(), record.floor, record.floor);
    record.unflushed = None;
    let mut writer = LogWriter::new(record, Vec::new());
    // The entries after the floor, and the number of applied ones among them.
    let (mut log, mut applied) = (Vec::<Entry>::new(), 0);
    for number in 1..300 {
        let kept = (log.len() - below(3).min(log.len())).max(applied);
        log.truncate(kept);
        for _ in 0..=below(6) {
            log.push(Entry {
                index: writer.record().floor.index.plus(log.len() as u64 + 1),
                term: Term::new(number),
                payload: Payload::Data(vec![1; below(50)].into()),
            });
        }
        writer.push(Persist {
            number,
            hard: None,
            sync: true,
            entries: log[kept..].to_vec(),
            snapshot: None,
            then_send: Vec::new(),
        });
        if random.chance(0.3) {
            continue;
        }
        let flush = |writer: &mut LogWriter| {
            while writer.has_writes() {
                let mut batch = Batch::new();
                writer
                    .write_entries(store, &mut batch, 600, 200 * below(4))
                    .unwrap();
                writer.finish(store, &mut batch);
                store.db.write(&batch, Durability::Buffered).unwrap();
            }
        };
        flush(&mut writer);
        applied += 1 + below(log.len() - applied);
        let mut state = writer.record().applied.clone();
        state.position = Position::of(&log[applied - 1]);
        writer.release(state.position.index);
        writer.set_applied(state);
        for dropped in log.drain(..below(applied + 1)) {
            writer.set_floor(Position::of(&dropped));
            applied -= 1;
        }
        flush(&mut writer);

        let record = writer.record().clone();
        assert_log(store, record.slot, record.floor.index, &log);
        assert_log(
            store,
            copy_of(&cluster, &record),
            record.floor.index,
            &log[..applied],
        );
        assert_eq!(store.unapplied(&record).unwrap(), log[applied..]);
        if random.chance(0.5) {
            let rows = store.unapplied_rows(&record).unwrap();
            writer = LogWriter::new(record, rows);
        }
        while let Some(job) = store.db.next_job() {
            store.db.run(job).unwrap();
        }
    }
}

#[test]
fn entries_of_a_turn_share_a_row() {
    for nodes in [3, 1] {
        let mut cluster = Cluster::new(1, nodes, nodes);
        cluster.converge();
        cluster.run_for(2 * SECOND);
        let writes = [(); 10].map(|()| cluster.send(0, put("a", "1")));
        let [first, .., last] = writes.map(|id| log::index(revision_of(cluster.wait_for(id))));
        cluster.converge();
        for store in (0..nodes).map(|node| &cluster.process(node).store) {
            let slot = store.copies().unwrap()[0].slot;
            assert_eq!(count_rows(store, slot, first, last), 1);
        }
    }
}
