//! Random histories with elections, deposed leaders, retries, and lost, repeated and reordered
//! messages. Each must be strictly serializable and leave no lock behind.

use std::collections::BTreeSet;

use ringwood_env::SeededRandom;
use ringwood_protocol::Time;

use crate::commit::home_shard;
use crate::commit::plan::Plan;
use crate::model::{Check, Operation, ShardId, Transaction, Verdict};

use super::leader::{Leader, evaluate, key, sharding};
use super::network::{Network, Request, TIMEOUT};

const REQUESTS_MAX: usize = 7;

#[test]
#[ignore = "slow"]
fn commit_1_histories_are_strictly_serializable() {
    let mut committed = 0;
    for seed in 0..150 {
        let network = run(seed);
        assert!(is_strictly_serializable(&network), "seed {seed}");
        let verdicts = network.requests.iter().filter_map(first_verdict);
        committed += verdicts.filter(|(_, verdict)| verdict.succeeded()).count();
    }
    assert!(committed > 150, "only {committed} transactions committed");
}

#[cfg(feature = "plant")]
#[test]
#[ignore = "slow"]
fn histories_reveal_the_injected_bugs() {
    use crate::injected_bugs::{Plant, plant};

    for bug in [
        Plant::VoteBeforeCommit,
        Plant::NoSharedLocks,
        Plant::AbortAfterDecision,
        Plant::DeposedLeaderAnswersInquiry,
        Plant::DeposedLeaderAcknowledgesResolve,
        Plant::DecisionDeletedEarly,
        Plant::NoDeduplication,
        Plant::FailureNotRecorded,
        Plant::RetryWithoutEvaluation,
    ] {
        plant(Some(bug));
        let seed = (0..1000).find(|&seed| !is_strictly_serializable(&run(seed)));
        let seed = seed.unwrap_or_else(|| panic!("no history reveals {bug:?}"));
        println!("seed {seed} reveals {bug:?}");
    }
    plant(None);
}

fn run(seed: u64) -> Network {
    let random = SeededRandom::new(seed);
    let elections = *random.pick(&[0.002, 0.01, 0.03]);
    let repeats = *random.pick(&[0.0, 0.15, 0.4]);
    let stale = *random.pick(&[0.05, 0.3]);
    let shards: Vec<_> = sharding().shards().take(3).collect();
    let mut network = Network::new();
    for _ in 0..600 {
        network.advance(if random.chance(0.01) { 400 } else { 1 });
        let now = network.now;
        let leader = network.leader(*random.pick(&shards));
        let some_entries =
            leader.committed + random.index(leader.log.states.len() + 1 - leader.committed);
        if random.chance(0.4) {
            leader.committed = some_entries;
        }
        if random.chance(elections) {
            let shard = *random.pick(&shards);
            let leader = network.leader(shard);
            let uncommitted = leader.log.states.len() - leader.committed;
            let entries = leader.committed + random.index(uncommitted + 1);
            network.elect(shard, entries);
        }
        if random.chance(0.04) {
            // A request is also delivered again after its answer, as a delayed retry would be.
            let count = network.requests.len();
            let caller = match count == 0 || count < REQUESTS_MAX && random.chance(0.5) {
                true => network.add(random_transaction(&random, &shards, count)),
                false => random.index(count),
            };
            let transaction = network.requests[caller].transaction.clone();
            let leader = pick_leader(
                &mut network,
                &random,
                home_shard(&transaction, &sharding()),
                stale,
            );
            leader.request(now, caller, transaction, now.monotonic.after(TIMEOUT));
        }
        let packets = &mut network.messages.packets;
        if !packets.is_empty() && random.chance(0.7) {
            let position = random.index(packets.len());
            let packet = match random.chance(repeats) {
                true => packets[position].clone(),
                false => packets.swap_remove(position),
            };
            if !random.chance(0.04) {
                pick_leader(&mut network, &random, packet.to, stale).receive(now, packet.message);
            }
        }
    }
    network.settle();
    network
}

/// Returns the present leader of `shard`, or any of its leaders with the probability `stale`.
fn pick_leader<'a>(
    network: &'a mut Network,
    random: &SeededRandom,
    shard: ShardId,
    stale: f64,
) -> &'a mut Leader {
    let leaders = &mut network.leaders[shard.index()];
    let term = match random.chance(stale) {
        true => random.index(leaders.len()),
        false => leaders.len() - 1,
    };
    &mut leaders[term]
}

fn random_transaction(random: &SeededRandom, shards: &[ShardId], number: usize) -> Transaction {
    let id = vec![u8::try_from(number).unwrap()];
    let mut shards = shards.to_vec();
    random.shuffle(&mut shards);
    let mut transaction = Transaction::default();
    for key in shards.into_iter().take(2 + random.index(2)).map(key) {
        if random.chance(0.15) {
            let exists = random.chance(0.5);
            transaction = transaction.when(key.clone(), Check::Exists { exists });
        }
        transaction.then.push(Operation::Get { key: key.clone() });
        if random.chance(0.55) {
            transaction
                .then
                .push(Operation::put(key, id.clone().into()));
        }
    }
    transaction.with_idempotency_key(id.into())
}

/// Returns the first answer that settles a request. After an error, a retry may still run.
fn first_verdict(request: &Request) -> Option<(Time, &Verdict)> {
    let mut answers = request.answers.iter();
    answers.find_map(|(at, answer)| Some((*at, answer.as_ref().ok()?)))
}

/// Searches for a serial order that respects real time and explains all answers and the final lists.
fn is_strictly_serializable(network: &Network) -> bool {
    let (requests, last) = (&network.requests, network.lists());
    let start = (
        vec![Vec::new(); last.len()],
        Vec::from_iter(0..requests.len()),
    );
    let (mut stack, mut seen) = (vec![start], BTreeSet::new());
    while let Some((lists, left)) = stack.pop() {
        let ends = left.iter().filter_map(|&i| first_verdict(&requests[i]));
        let first_end = ends.map(|(at, _)| at).min();
        if first_end.is_none() && lists == last {
            return true;
        }
        for &next in &left {
            let request = &requests[next];
            let (verdict, lists) = execute(&request.transaction, &lists);
            let answers = request.answers.iter();
            let fits = first_end.is_none_or(|end| request.sent_at <= end)
                && (answers.flat_map(|(_, answer)| answer)).all(|answer| *answer == verdict)
                && lists
                    .iter()
                    .zip(&last)
                    .all(|(list, last)| last.starts_with(list));
            let state = (lists, left.iter().copied().filter(|&i| i != next).collect());
            if fits && seen.insert(state.clone()) {
                stack.push(state);
            }
        }
    }
    false
}

/// Runs a transaction alone, and returns its verdict and the lists after it.
fn execute(transaction: &Transaction, lists: &[Vec<u8>]) -> (Verdict, Vec<Vec<u8>>) {
    let plan = Plan::new(transaction.clone(), &sharding()).unwrap();
    let mut changed = lists.to_vec();
    let results = plan.parts().map(|(shard, part)| {
        let evaluation = evaluate(&lists[shard.index()], part);
        changed[shard.index()].extend(evaluation.effects);
        (shard, evaluation.result)
    });
    let verdict = plan.merge(results.collect()).unwrap();
    let lists = if verdict.succeeded() {
        changed
    } else {
        lists.to_vec()
    };
    (verdict, lists)
}
