//! Targeted configurations for the injected bugs of strong namespaces.
//!
//! Each is a short run on few nodes that has only the clients and the fault that its bug needs.

pub(super) mod splits;

use ringwood_strong::injected_bugs::Plant as Bug;

use crate::mix::{LeaderFault, Mix, PartialFault, RegionMix, StrongMix};
use crate::queue::{MILLI, SECOND};

/// Returns the configuration for `seed`, biased towards the conditions that expose `bug`.
pub(super) fn aimed_at(bug: Bug, seed: u64) -> Mix {
    let (mut mix, mut strong) = quiet_run(seed);
    match bug {
        Bug::FailureWithoutReadIndex => {
            (strong.transactors, strong.keys, strong.idempotent) = (16, 8, 0.0);
            strong.pause_max = 300 * MILLI;
            isolate_stubborn_leaders(&mut strong);
        }
        Bug::ReadIgnoresLock | Bug::NoSharedLocks | Bug::CutAtDifferentPoints => {
            (strong.shards, strong.keys, strong.transactors) = (4, 3, 6);
        }
        Bug::AppliedIndexSeparate | Bug::SoleVoterAnswersEarly | Bug::MarkOutlivesState => {
            (mix.members, strong.compares_every_turn) = (1, true);
            // After each restart, the node waits three seconds for peers.
            mix.faults_for = 20 * SECOND;
            strike(&mut strong, LeaderFault::Restart);
        }
        Bug::LanesShareRequestIds => (strong.shards, strong.keys, strong.transactors) = (4, 8, 16),
        Bug::WritePassesLongEvaluation | Bug::LargeEntryKeepsOldRows => {
            (strong.tiny_limits, strong.keys, strong.transactors) = (true, 4, 8);
            (strong.programs, mix.faults_for) = (0.3, 2 * SECOND);
        }
        Bug::CopyInWrongLane => {
            (mix.members, strong.shards, strong.keys) = (1, 4, 8);
            strike(&mut strong, LeaderFault::Restart);
        }
        Bug::PastPrunedEarly | Bug::PruningKeepsFloor => {
            mix.strong = Some(strong);
            return mix.with_past();
        }
        Bug::ProgressSkipsBacklog | Bug::DeletionEndsEarly | Bug::ReadShowsEmptyEntry => {
            mix.strong = Some(strong);
            return mix.with_etcd();
        }
        Bug::SplitDropsPast => {
            mix.strong = Some(strong);
            return mix.with_splits().with_past();
        }
        Bug::SealedLeaderServes => {
            (mix.trash, strong.transactors, strong.keys) = (true, 8, 8);
        }
        Bug::UnsealedCopyFounds => {
            (mix.trash, mix.faults_for) = (true, 10 * SECOND);
            strike(&mut strong, LeaderFault::Restart);
        }
        Bug::StalledLeaderStays => strike(&mut strong, LeaderFault::StallDisk),
        Bug::NoDeduplication | Bug::FailureNotRecorded => strong.idempotent = 1.0,
        Bug::FollowerExpiresKey => {
            (strong.transactors, strong.expirers) = (0, 4);
            mix.skew_ms_max = 200;
        }
        Bug::DeposedLeaderRenewsLease => {
            (strong.transactors, strong.lockers) = (0, 4);
            isolate_stubborn_leaders(&mut strong);
        }
        Bug::KeepAliveKeepsCheckpoint
        | Bug::LeaseCheckpointIgnored
        | Bug::MovedLeaseNotForwarded => {
            return Mix::draw(seed).with_long_leases();
        }
        Bug::DeadLeaseAcquires => (strong.transactors, strong.lockers) = (0, 3),
        Bug::ProgressBeforeEvents
        | Bug::ResumeGoesBackwards
        | Bug::SlowWatcherLosesEvents
        | Bug::SubscriptionSkipsEvents => {
            (strong.shards, strong.keys, strong.watchers) = (2, 6, 2);
        }
        Bug::PresentIgnoresPrepared => {
            (strong.shards, strong.keys, strong.watchers) = (4, 6, 2);
            strong.checks_present = true;
        }
        Bug::EventLostAtFloor => {
            (strong.history_seconds, strong.tiny_limits, strong.watchers) = (0, true, 2);
        }
        Bug::ElementsSurviveHead | Bug::DeletionUnnoticed => {
            (strong.programs, mix.faults_for) = (1.0, 2 * SECOND);
        }
        Bug::RemoteLearnerVotes | Bug::LearnerReadsLocally => {
            mix.strong = Some(strong);
            return with_learners(mix);
        }
        Bug::LaggingFollowerKeepsWatches => {
            return checking_progress(seed, &[PartialFault::HungDisk], 0);
        }
        Bug::SlowLeaderStays => return checking_progress(seed, &[PartialFault::SlowDisk], 0),
        Bug::CutLinkNotBypassed => return checking_progress(seed, &[PartialFault::CutLink], 0),
        Bug::ExpiryByOwnClock => return checking_progress(seed, &[PartialFault::RestartAhead], 0),
        Bug::NewestWaiterFirst => return checking_progress(seed, &[], 6),
        _ => return splits::aimed_at(bug, seed).unwrap_or_else(|| Mix::draw(seed).with_strong()),
    }
    mix.strong = Some(strong);
    mix
}

/// Returns a run on three nodes without faults, whose only clients run transactions.
pub(super) fn quiet_run(seed: u64) -> (Mix, StrongMix) {
    let mix = Mix {
        members: 3,
        spares: 1,
        faults_for: 6 * SECOND,
        drop: 0.0,
        straggle: 0.0,
        slow_disk: 0.0,
        ..Mix::draw(seed).without_faults().with_strong()
    };
    let strong = StrongMix {
        shards: 1,
        history_seconds: 300,
        starts_alone: false,
        keys: 2,
        transactors: 4,
        expirers: 0,
        lockers: 0,
        leaseholders: 0,
        watchers: 0,
        checks_present: false,
        pause_max: 30 * MILLI,
        idempotent: 0.5,
        programs: 0.0,
        leader_fault_every: 0,
        leader_fault: None,
        has_stubborn_node: false,
        tiny_limits: false,
        compares_every_turn: false,
        forces_generation: false,
        rolls_back_founder: false,
        progress: None,
        splits: None,
        past: None,
    };
    (mix, strong)
}

fn checking_progress(seed: u64, faults: &'static [PartialFault], contenders: usize) -> Mix {
    let mut mix = Mix::draw(seed).with_partial_faults(faults);
    if let Some(progress) = mix.strong.as_mut().and_then(|one| one.progress.as_mut()) {
        progress.contenders = contenders;
    }
    mix
}

/// Adds a second region whose only fault is a WAN that is often cut.
fn with_learners(mix: Mix) -> Mix {
    let mix = mix.with_regions();
    let regions = mix.regions.map(|regions| RegionMix {
        cut_every: 2 * SECOND,
        long_cuts: 0.0,
        grows: false,
        only_wan_faults: true,
        switchover_every: 0,
        fails_over: false,
        loss: None,
        ..regions
    });
    Mix {
        regions,
        faults_for: 6 * SECOND,
        ..mix
    }
}

const fn isolate_stubborn_leaders(strong: &mut StrongMix) {
    strong.has_stubborn_node = true;
    strike(strong, LeaderFault::Isolate);
    // The successor needs time to commit writes before it is cut off too.
    strong.leader_fault_every = 3 * SECOND;
}

const fn strike(strong: &mut StrongMix, fault: LeaderFault) {
    (strong.leader_fault, strong.leader_fault_every) = (Some(fault), SECOND);
}
