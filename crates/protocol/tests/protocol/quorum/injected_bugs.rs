//! Checks that the quorum tests detect every injected bug in coordinators and in replica responses.

use ringwood_protocol::Time;
use ringwood_protocol::quorum::injected_bugs::Plant;
use ringwood_protocol::quorum::write::{Effect, Input, Outcome, WriteFailure};
use ringwood_protocol::quorum::{Attempt, Health, Write};

use super::driver;
use super::world::{Aim, Kept, Plan, Replica, ReplicaDefect, World};

/// A seed that finds each of the rarer bugs.
const RECORDED: &[(&str, u64)] = &[
    ("PendingVouches", 323),
    ("GoneIsHeld", 462),
    ("SecondUnchecked", 1084),
    ("RebuildingRead", 217),
    ("AbsenceIgnored", 857),
    ("RepairNotAwaited", 249),
];

fn must_find(name: &str, budget: u64, defect: impl Fn(&mut Plan)) {
    let found = crate::search::seeds(name, budget, RECORDED).find_map(|seed| {
        let mut plan = Plan::new(seed);
        defect(&mut plan);
        let violation = World::run(&plan).violation;
        violation.map(|why| (seed, why))
    });
    let (seed, why) = found.unwrap_or_else(|| panic!("{name}: not found in {budget} seeds"));
    println!("{name}: found by seed {seed} of {budget}: {why}");
}

#[test]
#[ignore = "slow"]
fn no_violation_is_found_without_an_injected_bug() {
    for aim in [Aim::Wipe, Aim::Move, Aim::Repairs] {
        for seed in 0..300 {
            let mut plan = Plan::new(seed);
            plan.aim = aim;
            assert_eq!(World::run(&plan).violation, None, "{aim:?}, seed {seed}");
        }
    }
}

#[test]
#[ignore = "slow"]
fn injected_coordinator_bugs_are_detected() {
    for (plant, budget) in [
        (Plant::OlderIgnored, 50),
        (Plant::MintedAgainBehind, 50),
        (Plant::RebuildingVouches, 2000),
        (Plant::PendingVouches, 4000),
        (Plant::AnyMintingAcknowledged, 1000),
        (Plant::NotAboveTheLimit, 2000),
        (Plant::AnswersCarried, 100),
        (Plant::SecondUnchecked, 40000),
        (Plant::FinalBelowAnswers, 200),
        (Plant::MintedAfterUnknown, 50),
        (Plant::OldSetOnly, 200),
        (Plant::HintCounts, 50),
        (Plant::SilenceIsNo, 50),
        (Plant::RebuildingRead, 1000),
        (Plant::FirstAnswerOnly, 50),
        (Plant::DigestsNotCompared, 100),
        (Plant::AbsenceIgnored, 4000),
        (Plant::RepairNotAwaited, 1000),
    ] {
        must_find(&format!("{plant:?}"), budget, |plan| {
            plan.plant = Some(plant);
            plan.aim = match plant {
                Plant::RebuildingVouches | Plant::RebuildingRead => Aim::Wipe,
                Plant::SecondUnchecked => Aim::Move,
                Plant::AbsenceIgnored => Aim::Repairs,
                _ => Aim::Nothing,
            };
        });
    }
}

#[test]
#[ignore = "slow"]
fn injected_bugs_in_replica_responses_are_detected() {
    for (defect, budget) in [
        (ReplicaDefect::SkipIsHeld, 100),
        (ReplicaDefect::GoneIsHeld, 8000),
        (ReplicaDefect::DeadIsNothing, 100),
        (ReplicaDefect::SameDot, 1000),
    ] {
        must_find(&format!("{defect:?}"), budget, |plan| {
            plan.defect = Some(defect);
            plan.aim = Aim::Repairs;
        });
    }
}

/// Row 40. Replicas also reject such a request, which is not tested here.
#[test]
fn mint_request_to_a_rebuilding_replica_is_detected() {
    let table = driver::settled(1, &[1, 2]).and_rebuilding(3);
    let plan = driver::Plan::new(3, table);
    let minter = |mut write: Write| match write.poll_effect() {
        Some(Effect::Mint { to, .. }) => to.get(),
        other => panic!("{other:?}"),
    };
    let now = Time::ZERO;
    let right = Write::new(plan.request(), driver::tuning(), now);
    let wrong = Write::with_plant(
        plan.request(),
        driver::tuning(),
        now,
        Plant::RebuildingMints,
    );
    assert_eq!((minter(right), minter(wrong)), (1, 3));
}

/// One of two competing writes.
struct Fencer {
    write: Write,
    stores: Vec<(u64, Attempt, Kept)>,
    reply: Option<Outcome>,
}

/// Row 42: two writes run in lockstep while node 3 is down. Each message of one write arrives just
/// after the other was re-versioned.
fn duel(plant: Option<Plant>) -> [Option<Outcome>; 2] {
    let mut replicas: Vec<_> = (0..3).map(|node| Replica::new(node, 0, None)).collect();
    let mut now = Time::ZERO;
    let mut fencers: Vec<_> = [1, 2]
        .map(|me| {
            let mut plan = driver::Plan::new(me, driver::settled(1, &[1, 2, 3]));
            plan.health = vec![(3, Health::Down)];
            let mut request = plan.request();
            request.hybrid = replicas[1].time(0);
            let tuning = driver::tuning();
            Fencer {
                write: match plant {
                    Some(plant) => Write::with_plant(request, tuning, now, plant),
                    None => Write::new(request, tuning, now),
                },
                stores: Vec::new(),
                reply: None,
            }
        })
        .into_iter()
        .collect();
    for turn in 0..40 {
        let number = turn % 2;
        let fencer = &mut fencers[number];
        if turn > 1 && !fencer.stores.is_empty() {
            let (to, attempt, kept) = fencer.stores.remove(0);
            let answer = replicas[usize::try_from(to).unwrap()].store(kept);
            let from = ringwood_types::NodeId::new(to);
            let input = Input::Answered {
                from,
                attempt,
                answer,
            };
            fencer.write.handle(now, input);
        } else if turn > 1
            && let Some(due) = fencer.write.next_deadline()
        {
            now = now.max(due);
            fencer.write.handle(now, Input::Wake);
        }
        fence(fencer, number, now, &mut replicas);
        // Let a paused write continue before the other takes its turn.
        while fencer.stores.is_empty() && fencer.reply.is_none() {
            now = now.max(fencer.write.next_deadline().unwrap());
            fencer.write.handle(now, Input::Wake);
            fence(fencer, number, now, &mut replicas);
        }
    }
    [fencers[0].reply, fencers[1].reply]
}

fn fence(fencer: &mut Fencer, number: usize, now: Time, replicas: &mut [Replica]) {
    while let Some(effect) = fencer.write.poll_effect() {
        match effect {
            Effect::Mint {
                to,
                attempt,
                above,
                limit,
                ..
            } => {
                let minter = &mut replicas[usize::try_from(to.get()).unwrap()];
                let version = minter
                    .mint(now.micros(), (above, limit), number, false)
                    .unwrap();
                fencer.write.handle(now, Input::Minted { attempt, version });
            }
            Effect::Store {
                to,
                attempt,
                version,
                ..
            } => {
                let kept = Kept {
                    version,
                    write: number,
                    tombstone: false,
                };
                fencer.stores.push((to.get(), attempt, kept));
            }
            Effect::Reply(outcome) => fencer.reply = Some(outcome),
            Effect::Hint { .. } | Effect::Renew { .. } => {}
        }
    }
}

#[test]
fn competing_writes_in_lockstep_finish_with_final_versions() {
    let stands = |outcome| matches!(outcome, Some(Outcome::Applied { .. }));
    let right = duel(None);
    assert!(right.into_iter().all(stands), "{right:?}");
    let wrong = duel(Some(Plant::NeverFinal));
    let contended = |outcome| {
        let why = WriteFailure::Contended;
        matches!(outcome, Some(Outcome::Unknown { why: is, .. }) if is == why)
    };
    assert!(wrong.into_iter().any(contended), "{wrong:?}");
}
