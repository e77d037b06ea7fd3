//! A shard's part in a merge, with a table in place of the metadata group.

use ringwood_control::topology::{AbortReason, ShardTable};

use super::*;

const PARENT: u16 = 1;
const CHILD: u16 = 5;

/// Returns a table in which [`PARENT`], with the keys before `b`, merges with shard 3.
fn merging() -> ShardTable {
    let mut table = ShardTable::ranged();
    for (shard, key) in [(0, b"b"), (2, b"c")] {
        table.begin(shard, Some(&key[..].into())).unwrap();
        table.finish(shard, 1, [1, 1]);
    }
    table.begin_merge([PARENT, 3]).unwrap();
    table
}

/// Gives the leader a view with `table`, and returns its report after any inspection.
fn review(shard: &mut Replicas, table: &ShardTable) -> Option<Report> {
    let settings = SplitSettings {
        chunk_len: 600,
        load_len_min: u64::MAX,
        retention: Duration::from_secs(1),
        release_after: Duration::ZERO,
    };
    shard.sharding = shard
        .sharding
        .clone()
        .with_table(Some(table.clone().into()));
    shard.leader.configure(&shard.sharding);
    let mut report = None;
    for _ in 0..2 {
        shard.call(On::Leader, |one, context, out| {
            report = one.review_split(context, settings, out).or(report)
        });
    }
    report
}

/// Runs `writes` on the parent while the child has no leader, and then commits the parent's seal.
fn sealed_after(writes: impl FnOnce(&mut Replicas)) -> (Replicas, ShardTable) {
    let (mut parent, mut table) = (Replicas::of(PARENT, 1), merging());
    assert_eq!(review(&mut parent, &table), None);
    writes(&mut parent);
    table.record_ready(CHILD, CHILD, 1, 0).unwrap();
    assert_eq!(review(&mut parent, &table), None, "the seal is uncommitted");
    assert!(!parent.leader.is_open());
    parent.commit();
    (parent, table)
}

fn abort(reason: AbortReason) -> Report {
    Report::Abort {
        children: [ShardId::new(CHILD); 2].into(),
        reason,
    }
}

fn keyed_delete() -> Transaction {
    all([Operation::Delete { key: bytes("a") }]).with_idempotency_key(bytes("id"))
}

#[test]
fn split_7_key_or_idempotency_record_aborts_the_merge() {
    for write in [all([put("a", "1")]), keyed_delete()] {
        let (mut parent, table) = sealed_after(|parent| drop(parent.transact(write).unwrap()));
        assert_eq!(
            review(&mut parent, &table),
            Some(abort(AbortReason::NotEmpty))
        );
    }
}

#[test]
fn split_7_child_inherits_the_fence() {
    let (mut parent, mut table) = sealed_after(|parent| {
        parent.pass(20);
        parent
            .run(Operation::Fence {
                key: bytes("a"),
                time: 10,
            })
            .unwrap();
        // The seal must not be later than the fence, or it would raise the fence.
        parent.context.now.wall = 5;
    });
    let Some(Report::Ready {
        revision, fence, ..
    }) = review(&mut parent, &table)
    else {
        panic!("the parent is not ready");
    };
    assert_eq!(revision, parent.last());
    table
        .record_ready(PARENT, CHILD, revision.get(), fence)
        .unwrap();
    table.record_ready(3, CHILD, 9, 0).unwrap();
    let mut child = Replicas::of(CHILD, 1);
    review(&mut child, &table);
    let view = child.leader.state.view(Through::Proposed, ReadTier::Disk);
    assert_eq!(view.row(Table::Fence, &[]).unwrap(), Some(10u64));
}

#[test]
fn split_4_parent_without_its_partner_asks_for_an_abort_and_stays_sealed() {
    let (mut parent, table) = sealed_after(|_| {});
    parent.pass(3000);
    assert_eq!(
        review(&mut parent, &table),
        Some(abort(AbortReason::Stalled))
    );
    assert!(!parent.leader.is_open());
}

#[test]
fn split_7_past_versions_delay_a_merge_and_the_child_covers_the_window() {
    let emptied = |idle_ms| {
        sealed_after(|parent| {
            parent.keep_versions_for(Some(400));
            parent.run(put("a", "1")).unwrap();
            parent.run(Operation::Delete { key: bytes("a") }).unwrap();
            for _ in 0..idle_ms / 100 {
                parent.pass(100);
                parent.keep_versions_for(Some(400));
            }
        })
    };
    let (mut parent, table) = emptied(400);
    assert_eq!(
        review(&mut parent, &table),
        Some(abort(AbortReason::NotEmpty))
    );

    let (mut parent, mut table) = emptied(600);
    let Some(Report::Ready { fence, .. }) = review(&mut parent, &table) else {
        panic!("the parent is not ready");
    };
    table.record_ready(PARENT, CHILD, 9, fence).unwrap();
    table.record_ready(3, CHILD, 9, 0).unwrap();
    let mut child = Replicas::of(CHILD, 1);
    child.context = parent.context;
    review(&mut child, &table);
    assert_eq!(child.get_at("a", Moment::Time { time: 200 }), Ok(None));
    assert!(matches!(
        child.get_at("a", Moment::Time { time: 0 }),
        Err(Error::BeforeWindow { .. })
    ));
}
