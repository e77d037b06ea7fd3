//! Evaluations that exceed their budget, and entries that a job decodes.

use ringwood_env::SeededRandom;

use super::commit::Pair;
use super::*;
use crate::program::ROW_WORK;

/// A transaction with more keys than this is long.
const ROWS: usize = 2;

impl Replicas {
    /// Sets a small budget, and keeps the jobs from running.
    fn hold_jobs(&mut self) {
        (self.context.step_work, self.held_jobs) = (ROWS * ROW_WORK, Some(Vec::new()));
        self.pass(1);
    }

    /// Runs the one job that is held, and all later ones.
    fn release_job(&mut self) {
        let [job] = <[Job; 1]>::try_from(self.held_jobs.take().unwrap()).unwrap();
        assert!(job.is_long() && job.is_bulk());
        self.finish(On::Leader, job.run());
    }

    fn begin(&mut self, then: impl IntoIterator<Item = Operation>) -> RequestId {
        let transaction = all(then);
        self.submit(On::Leader, ShardRequest::Transact { transaction })
    }

    fn verdict_of(&mut self, id: RequestId) -> Result<Verdict, Error> {
        verdict(self.response(id).unwrap().0)
    }
}

fn increments() -> [Operation; 3] {
    ["a", "b", "c"].map(|key| increment(key, 1))
}

fn gets() -> [Operation; 3] {
    ["a", "b", "c"].map(|key| Operation::Get { key: bytes(key) })
}

#[test]
fn shard_7_long_write_holds_back_writes_but_no_get_or_keep_alive() {
    let mut shard = Replicas::new();
    let (lease, keep_alive) = (shard.grant(5), true);
    shard.hold_jobs();
    let (long, short) = (shard.begin(increments()), shard.begin([put("a", "7")]));
    assert_eq!(shard.get("a"), None);
    shard
        .ask(On::Leader, ShardRequest::Lease { lease, keep_alive })
        .0
        .unwrap();
    assert!(shard.responses.is_empty());

    // An entry of Raft takes the revision that the job has assumed.
    shard.log.push(None);
    let revision = shard.last().next();
    shard.release_job();
    let long = shard.verdict_of(long).unwrap();
    assert_eq!(long.results[0], OpResult::Counted { value: 1, revision });
    assert_eq!(
        [long.revision, shard.get("b").unwrap().revision],
        [revision; 2]
    );
    assert_eq!(shard.verdict_of(short).unwrap().revision, revision.next());
    assert_eq!(shard.get("a").unwrap().version, 2);
}

#[test]
fn long_read_sees_the_state_at_its_start_and_holds_back_nothing() {
    let mut shard = Replicas::new();
    shard.run(put("a", "old")).unwrap();
    let (record, written) = (shard.get("a"), shard.last());
    shard.hold_jobs();
    let read = shard.begin(gets());
    shard.run(put("a", "new")).unwrap();
    shard.release_job();
    let (response, barrier) = shard.response(read).unwrap();
    assert_eq!(
        verdict(response).unwrap().results[0],
        OpResult::Got { record }
    );
    assert_eq!(barrier, Barrier::Confirmed(written));
}

#[test]
fn long_write_has_no_effect_after_its_deadline_a_cancellation_or_an_election() {
    for error in [Some(Error::TimedOut), None, Some(Error::NotLeader)] {
        let mut shard = Replicas::new();
        shard.hold_jobs();
        let long = shard.begin(increments());
        match error {
            Some(Error::TimedOut) => shard.wait(5000),
            Some(_) => (0..2).for_each(|_| shard.elect()),
            None => shard.leader.cancel(long),
        }
        shard.run(put("d", "")).unwrap();
        shard.release_job();
        assert_eq!(shard.response(long).map(|one| one.0), error.map(Err));
        assert_eq!(shard.get("a"), None);
    }
}

#[test]
fn shard_7_long_write_runs_again_if_a_prepared_transaction_commits_meanwhile() {
    let mut pair = Pair::new();
    pair.prepare();
    pair.other.hold_jobs();
    let key = bytes(&pair.other_key);
    let reads = std::iter::repeat_n(Operation::Get { key }, ROWS);
    let long = pair
        .other
        .begin(reads.chain([increment(&pair.other_key, 1)]));
    pair.exchange();
    pair.other.release_job();
    pair.other.verdict_of(long).unwrap();
    assert_eq!(pair.other.get(&pair.other_key).unwrap().value, "6");
}

#[test]
fn next_attempt_takes_over_the_evaluation_of_a_long_part() {
    let mut pair = Pair::new();
    pair.other.hold_jobs();
    pair.other.context.step_work = 0;
    let transfer = pair.home.submit(On::Leader, pair.transfer());
    for _ in 0..2 {
        pair.exchange();
        pair.home.pass(600);
        pair.home.call(On::Leader, Shard::wake);
    }
    pair.exchange();
    pair.other.release_job();
    pair.exchange();
    assert!(pair.home.verdict_of(transfer).unwrap().succeeded());
    assert_eq!(pair.other.jobs_run, 0);
}

#[test]
fn deferred_part_keeps_its_budget_on_the_lane() {
    let mut pair = Pair::new();
    // An overdue key defers the part.
    let expiring = put_with(&pair.other_key, Expiry::After { millis: 5 }, None);
    pair.other.transact(all([expiring])).unwrap();
    pair.other.context.step_work = 100 * ROW_WORK;
    pair.other.pass(1000);
    pair.home.pass(1000);
    let mut program = Script::program(&[&format!("get {},budget", pair.other_key)]);
    program.shard = pair.other.id;
    let id = pair
        .home
        .begin([increment(&pair.home_key, 1), Operation::Run { program }]);
    pair.exchange();
    let output = vec![bytes("none,true")];
    assert_eq!(
        pair.home.verdict_of(id).unwrap().results[1],
        OpResult::Ran { output }
    );
}

#[test]
fn jobs_delete_many_overdue_keys_and_end_a_lease_with_many_keys() {
    for reader in 0..3 {
        let mut shard = Replicas::new();
        let (expiry, lease) = match reader {
            0 => (Expiry::Never, Some(shard.grant(1))),
            _ => (Expiry::After { millis: 5 }, None),
        };
        shard
            .transact(all(["a", "b", "c"].map(|key| put_with(key, expiry, lease))))
            .unwrap();
        let before = shard.last();
        shard.context.step_work = ROWS * ROW_WORK;
        shard.pass(1000);
        match reader {
            0 => shard.call(On::Leader, Shard::wake),
            1 => assert!(shard.scan(On::Leader, first(9)).unwrap().items.is_empty()),
            _ => assert_eq!(
                shard.transact(all(gets())).unwrap().results[2],
                OpResult::Got { record: None }
            ),
        }
        assert_eq!(
            (shard.events(before).len(), shard.jobs_run),
            (3, [1, 3, 3][reader])
        );
    }
}

#[test]
fn burst_of_short_requests_is_spread_over_turns_in_order() {
    let mut shard = Replicas::new();
    shard.hold_jobs();
    let ids = Vec::from_iter((0..50).map(|_| shard.begin([increment("a", 1)])));
    for answered in [17, 34, 50] {
        assert!(
            shard
                .responses
                .iter()
                .map(|one| &one.0)
                .eq(&ids[..answered])
        );
        shard.pass(1);
        shard.call(On::Leader, Shard::wake);
    }
}

#[test]
fn jobs_yield_the_same_results_and_rows_as_the_lane() {
    let random = SeededRandom::new(1);
    let (mut short, mut long) = (Replicas::new(), Replicas::new());
    long.context.step_work = 0;
    for _ in 0..300 {
        let (key, row) = (random.index(4), random.index(4));
        let commands = [
            format!("put k{key} 0 v{row} 9000"),
            format!("put k{key} 1 head, set k{key} 0 x, set k{key} {row} y"),
            format!("set k{key} {row}"),
            format!("rename k{key} k{row}"),
            format!("delete k{key}"),
            format!("clear, put k{key} 0 v"),
        ];
        let program = Script::program(&[random.pick(&commands).as_str(), "count", "dump 9"]);
        let run = Operation::Run { program };
        assert_eq!(long.run(run.clone()), short.run(run));
        if random.chance(0.5) {
            while long.leader.applied() < long.last() {
                let applied = long.leader.applied();
                let entry = long.log[usize::try_from(applied.get()).unwrap()]
                    .as_ref()
                    .unwrap();
                long.leader
                    .apply_decoded(DecodedEntry::new(applied.next(), entry).unwrap());
            }
            long.commit();
            assert_eq!(long.leader.digest(), long.follower.digest());
            assert_eq!(long.leader.unwritten_len(), long.follower.unwritten_len());
        }
    }
    assert_eq!((short.jobs_run, long.jobs_run), (0, 300));
}

#[test]
fn held_reads_pass_a_long_write_and_held_writes_count_as_backlog() {
    let mut shard = Replicas::new();
    shard.hold_jobs();
    shard.begin(increments());
    shard.begin([put("a", &"x".repeat(1000))]);
    for _ in 0..20 {
        shard.begin(gets().into_iter().take(1));
    }
    assert_eq!(shard.responses.len(), 15);
    shard.pass(1);
    shard.wait(0);
    assert_eq!(shard.responses.len(), 20);
    assert!(shard.leader.held_len() > 1000);
    shard.release_job();
    assert_eq!((shard.responses.len(), shard.leader.held_len()), (22, 0));
}

#[test]
fn verdict_reports_a_long_program_only_to_a_node_that_can_decode_the_flag() {
    for (step_work, string_len_max, is_long) in
        [(1, 1, true), (1, 0, false), (usize::MAX, 1, false)]
    {
        let mut shard = Replicas::new();
        shard.context.step_work = step_work;
        let mut program = Script::program(&["put a 0 1,put b 0 1,put c 0 1"]);
        program.string_len_max = string_len_max;
        let id = shard.begin([Operation::Run { program }]);
        let verdict = shard.verdict_of(id).unwrap();
        assert_eq!(verdict.is_long, is_long);
        assert_eq!(Verdict::decode(&verdict.to_vec()), Ok(verdict));
    }
}
