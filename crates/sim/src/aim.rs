//! Targeted configurations for injected bugs that random seeds rarely trigger.

mod damage;
mod strong;

use ringwood_control::topology::injected_bugs::Plant as TopologyPlant;
use ringwood_node::ConflictPolicy;
use ringwood_node::plant::Plant as NodePlant;
use ringwood_protocol::quorum::plant::Plant as CoordinatorPlant;

use crate::mix::{Aim, Mix, RegionLoss, RegionMix};
use crate::plant::Plant;
use crate::queue::SECOND;

impl Plant {
    /// Returns the configuration for `seed`, biased towards the conditions that expose this bug.
    /// The caller must still set the `plant` field to inject the bug.
    #[must_use]
    pub fn aimed_at(self, seed: u64) -> Mix {
        if let Some(mix) = damage::aimed_at(self, seed) {
            return mix;
        }
        let mut mix = Mix::draw(seed);
        match self {
            Self::MissingBlockSkipped | Self::Node(NodePlant::KeyNotIndexed) => {
                mix = Mix {
                    cold_data: true,
                    auto_rebalance: true,
                    members: 3,
                    keys: 16,
                    faults_for: 5 * SECOND,
                    ..mix.without_faults()
                };
            }
            Self::Node(NodePlant::SpaceIgnored) => {
                mix = mix.without_faults().with_limited_disks();
                (mix.reshapes, mix.healing_for) = (true, 150 * SECOND);
            }
            // These two bugs are in the simulator's path for single requests.
            Self::AnswerBeforeSync => mix.streams = false,
            Self::GapSeen => (mix.aim, mix.streams) = (Some(Aim::CrashBeforeSync), false),
            Self::Node(NodePlant::BatchAnsweredEarly | NodePlant::LaneAnswersBeforeSync) => {
                (mix.aim, mix.streams) = (Some(Aim::CrashBeforeSync), true);
            }
            Self::Node(NodePlant::BatchRepliesReversed | NodePlant::UnansweredBatchResent) => {
                (mix.streams, mix.drop, mix.clients) = (true, 0.1, 6);
            }
            Self::Node(NodePlant::ReadJoinsInFlight) => {
                mix = mix.plain().with_hot_key();
                mix.coalesces = true;
            }
            Self::Node(NodePlant::ScanNotRepaired | NodePlant::SetReadNotRepaired) => {
                mix = mix.without_faults();
                (mix.kept, mix.sloppy, mix.ttl) = (ConflictPolicy::OrSet, false, 0.0);
                (mix.drop, mix.clients, mix.faults_for) = (0.2, 12, 20 * SECOND);
            }
            Self::Node(NodePlant::HeldIntentNotReported | NodePlant::IntentMintedAtDelivery) => {
                mix = with_outages(mix);
            }
            Self::Node(
                NodePlant::ReceiptIgnored
                | NodePlant::ReceiptNotInherited
                | NodePlant::AnyReplicaAppliesIntents,
            ) => {
                mix = with_sibling_outages(mix, ConflictPolicy::PnCounter);
            }
            Self::Node(NodePlant::DoubtfulWriteHeld) => {
                mix = with_sibling_outages(mix, ConflictPolicy::Siblings);
                mix.drop = 0.1;
            }
            Self::Node(NodePlant::IntentsReportedAsHints) => {
                mix = with_sibling_outages(mix, ConflictPolicy::PnCounter);
                (mix.aim, mix.change_every) = (Some(Aim::HolderLeaves), SECOND);
                (mix.spares, mix.cut_every) = (0, 0);
            }
            Self::Node(NodePlant::NamedIntentSurvives) => {
                mix = with_sibling_outages(mix, ConflictPolicy::Siblings);
            }
            Self::Node(NodePlant::IntentFloorNotReported) => {
                mix = with_holder(mix, Aim::HolderIsolated);
            }
            Self::Node(NodePlant::SilentLeaverRemoved) => {
                mix = with_holder(mix, Aim::IsolatedHolderLeaves);
                (mix.change_every, mix.faults_for) = (SECOND, 30 * SECOND);
                // In half of the runs, the cut outlasts the permanent failure threshold.
                mix.given_up_after = seed % 2 * 20 * SECOND;
            }
            Self::Node(bug @ (NodePlant::HandoverSkipped | NodePlant::ClosedWithoutFailedNode)) => {
                // The isolated node's hints expire, so its replicas have the only copies of its puts.
                mix = with_holder(mix, Aim::IsolatedHolderLeaves);
                (mix.keys_rest, mix.hints_kept_for) = (false, SECOND);
                mix.faults_for = 25 * SECOND;
                match bug {
                    NodePlant::HandoverSkipped => mix.change_every = SECOND,
                    _ => mix.given_up_after = 8 * SECOND,
                }
            }
            Self::Node(NodePlant::SlowClockServesExpired) => {
                mix = mix.without_faults();
                (mix.aim, mix.leap_every, mix.ttl) = (Some(Aim::OneWrongClock), 3 * SECOND, 1.0);
                (mix.members, mix.keys, mix.clients, mix.drop) = (3, 64, 3, 0.0);
                (mix.brief_max, mix.faults_for) = (20 * SECOND, 20 * SECOND);
            }
            Self::Node(NodePlant::IntentBelowFloorMinted) => {
                mix = with_holder(mix, Aim::HolderRolledBack);
            }
            Self::Coordinator(CoordinatorPlant::NeverFinal) => mix = mix.plain().with_hot_key(),
            Self::Node(NodePlant::PositionBeforeTables | NodePlant::HiddenRowNotMerged) => {
                mix = mix.without_faults();
                (mix.members, mix.keys, mix.clients, mix.ttl) = (3, 16, 6, 0.0);
                (mix.aim, mix.wipe_every, mix.faults_for) =
                    (Some(Aim::StreamDisturbed), 5 * SECOND, 20 * SECOND);
            }
            Self::Node(NodePlant::CheckpointOutlivesLoad) => {
                // With many keys, a rolled-back disk lacks some of them, and the rebuild loads those.
                mix = mix.without_faults();
                (mix.members, mix.keys, mix.auto_rebalance) = (3, 256, true);
                (mix.restore_every, mix.faults_for) = (2 * SECOND, 10 * SECOND);
            }
            Self::Node(NodePlant::CheckpointOmitsUnseenDots) => {
                mix = mix.without_faults();
                (mix.members, mix.keys, mix.clients) = (3, 64, 6);
                (mix.drop, mix.delay_max, mix.audit_every) = (0.1, SECOND / 20, SECOND);
                (mix.crash_every, mix.faults_for) = (3 * SECOND, 15 * SECOND);
            }
            Self::Node(NodePlant::ChangesNotReadAgain) => {
                mix = mix.without_faults().with_feed();
                (mix.members, mix.keys, mix.clients, mix.ttl) = (3, 32, 6, 0.0);
                (mix.drop, mix.cut_every, mix.levels) = (0.15, 3 * SECOND, 0.8);
                (mix.keys_rest, mix.audit_every, mix.faults_for) = (false, 0, 15 * SECOND);
            }
            Self::Node(NodePlant::ChangesIgnoreRegion) => {
                mix = with_wan_cuts(mix, None).with_feed();
                mix.faults_for = 15 * SECOND;
            }
            Self::Node(bug @ (NodePlant::ChangesIgnorePurges | NodePlant::KeptDeletesPurged)) => {
                mix = mix.without_faults().with_feed();
                (mix.members, mix.keys, mix.clients, mix.ttl) = (3, 8, 3, 0.0);
                (mix.keys_rest, mix.audit_every, mix.drop) = (true, SECOND, 0.0);
                let window = (bug != NodePlant::ChangesIgnorePurges).then_some(3600);
                mix.feed = Some([window, None]);
            }
            Self::OneSurvivorKept => {
                mix = mix.without_faults();
                (mix.members, mix.auto_rebalance, mix.recovers) = (4, true, true);
                (mix.keys, mix.ttl, mix.faults_for) = (5, 0.0, 3 * SECOND);
            }
            Self::TtlCountedAnew | Self::TtlShort | Self::TtlLong => mix.ttl = 1.0,
            Self::Node(NodePlant::ExpiredDropped) => (mix.ttl, mix.compact_every) = (1.0, SECOND),
            Self::Node(NodePlant::CounterReadIgnored | NodePlant::CounterWindowSlides) => {
                mix = mix.plain().without_faults().with_expiring_counters();
                (mix.sloppy, mix.skew_ms_max, mix.drop) = (false, 0, 0.1);
                (mix.members, mix.clients, mix.faults_for) = (3, 6, 15 * SECOND);
            }
            Self::Node(NodePlant::SaidUnwritten) => mix.aim = Some(Aim::CrashAfterWord),
            Self::Node(NodePlant::AheadIgnored) => mix.leap_every = 5 * SECOND,
            Self::ActorIgnored | Self::Node(NodePlant::AnyActorCounts) => {
                (mix.kept, mix.wipe_every) = (ConflictPolicy::PnCounter, SECOND);
                mix.aim = Some(Aim::CountsRepeated);
            }
            Self::Node(NodePlant::StoredTokensAccepted) => {
                mix = mix.without_faults();
                (mix.tokens, mix.auto_rebalance, mix.clients) = (true, true, 1);
                (mix.crash_every, mix.faults_for) = (3 * SECOND, 20 * SECOND);
            }
            Self::Node(NodePlant::ExtensionRewritesValue | NodePlant::ExtensionsUnranked) => {
                mix = mix.without_faults().with_extensions();
                (mix.drop, mix.faults_for) = (0.05, 10 * SECOND);
            }
            Self::Node(
                NodePlant::ManifestBeforeChunks
                | NodePlant::SiblingManifestIgnored
                | NodePlant::AbsentReplicaIgnored
                | NodePlant::ClosedUploadCommitted,
            ) => {
                mix = mix.without_faults().with_large_values();
                (mix.cut_every, mix.ttl) = (6 * SECOND, 0.0);
            }
            Self::ChunkNotSynced => {
                mix = mix.without_faults().with_large_values();
                mix.crash_every = 3 * SECOND;
            }
            Self::Node(NodePlant::ChunksInOneRegion | NodePlant::RemoteManifestIgnored) => {
                // A cut of the WAN stops all deletes, so single nodes pause instead.
                mix = with_wan_cuts(mix.with_large_values(), None);
                (mix.regions.iter_mut()).for_each(|regions| regions.cut_every = 0);
                (mix.clients, mix.pause_every) = (0, 4 * SECOND);
            }
            Self::Node(NodePlant::StableClockOfOneRegion | NodePlant::HorizonOfOneRegion) => {
                mix = with_two_regions(mix, false);
                (mix.audit_every, mix.drop) = (SECOND / 2, 0.1);
            }
            Self::Coordinator(CoordinatorPlant::RemoteAckCountsLocally) => {
                mix = with_two_regions(mix, false);
            }
            Self::Coordinator(CoordinatorPlant::EachQuorumIgnoresFillingRegion) => {
                mix = with_two_regions(mix, true);
            }
            Self::Node(NodePlant::Topology(
                bug @ (TopologyPlant::ChildKeepsGeneration | TopologyPlant::ForceKeepsSplit),
            )) => mix = strong::splits::aimed_at_topology(bug, seed),
            Self::Node(NodePlant::Topology(bug)) => {
                mix = with_two_regions(mix, false);
                let loss = match bug {
                    TopologyPlant::IncarnationsReissued => RegionLoss::Recovered,
                    _ => RegionLoss::Removed,
                };
                let loss = Some(loss);
                mix.regions = mix.regions.map(|regions| RegionMix { loss, ..regions });
                if bug == TopologyPlant::RebuiltFromRemoteSources {
                    mix.wipe_every = 5 * SECOND;
                }
            }
            Self::Node(NodePlant::RegionHintWrittenLate) => mix = with_wan_cuts(mix, None),
            Self::Node(
                NodePlant::RegionHintDroppedUnflagged | NodePlant::LagResetByDroppedHint,
            ) => {
                mix = with_wan_cuts(mix, Some(500));
            }
            Self::Node(NodePlant::LagResetByLostDisk) => {
                mix = with_wan_cuts(mix, None);
                mix.wipe_every = 5 * SECOND;
            }
            Self::Node(NodePlant::LaneConfusesRequests | NodePlant::NewerRecordWithheld) => {
                (mix.drop, mix.straggle, mix.clients) = (0.1, 0.1, 12);
                mix.auto_rebalance = true;
            }
            Self::GroupTorn | Self::Node(NodePlant::MintedVersionsSwapped) => {
                (mix.batches, mix.keys) = (0.3, 5)
            }
            Self::AllIsOne => mix.levels = 0.8,
            // Requests with TTLs, custom levels or batches use coordinators that the node creates,
            // and those do not contain the injected bug.
            Self::Coordinator(_) | Self::ReadNotMonotonic => {
                (mix.ttl, mix.levels, mix.batches) = (0.0, 0.0, 0.0);
                mix.coalesces = false;
            }
            Self::Backup(_) => {
                mix = mix.with_backups();
                mix.store_failures = 0.15;
            }
            Self::SourceNotFenced | Self::FeedNotDrained | Self::SourceNotDemoted => {
                mix = mix.with_switches();
            }
            Self::Strong(bug) => mix = strong::aimed_at(bug, seed),
            _ => {}
        }
        mix
    }
}

/// Returns a run with two regions whose only faults are unreliable links. If `grows` is set, the
/// second region is filled while the clients work.
fn with_two_regions(mix: Mix, grows: bool) -> Mix {
    let mix = mix.without_faults().with_regions();
    let regions = mix.regions.map(|regions| RegionMix {
        grows,
        only_wan_faults: false,
        loss: None,
        ..regions
    });
    Mix {
        regions,
        clients: 6,
        levels: 0.6,
        ttl: 0.0,
        keys_rest: false,
        faults_for: 25 * SECOND,
        ..mix
    }
}

/// Returns a run whose only faults are outages of a key's replicas and unreliable links.
fn with_outages(mix: Mix) -> Mix {
    Mix {
        members: 6,
        auto_rebalance: true,
        ownerless: true,
        outage_every: 8 * SECOND,
        cut_every: 8 * SECOND,
        levels: 0.8,
        clients: 6,
        faults_for: 30 * SECOND,
        ..mix.without_faults()
    }
}

/// Like [`with_outages`], for multi-value keys with the policy `kept`.
fn with_sibling_outages(mix: Mix, kept: ConflictPolicy) -> Mix {
    Mix {
        kept,
        keys: 2,
        ttl: 0.0,
        faults_for: 20 * SECOND,
        ..with_outages(mix).with_ownerless_siblings()
    }
}

/// Returns a run in which one node holds intents while their keys are deleted and purged.
fn with_holder(mix: Mix, aim: Aim) -> Mix {
    Mix {
        aim: Some(aim),
        auto_rebalance: true,
        members: 5,
        spares: 0,
        clients: 6,
        keys: 8,
        keys_rest: true,
        ttl: 0.0,
        drop: 0.0,
        straggle: 0.0,
        slow_disk: 0.0,
        ownerless: true,
        audit_every: SECOND,
        ..mix.without_faults()
    }
}

/// Returns two regions whose link is cut often, with queues of `queue_len_max` bytes.
fn with_wan_cuts(mix: Mix, queue_len_max: Option<u64>) -> Mix {
    let mut mix = with_two_regions(mix, false);
    if let Some(regions) = &mut mix.regions {
        (regions.cut_every, regions.long_cuts) = (10 * SECOND, 0.6);
        (regions.queue_len_max, regions.max_lag_seconds) = (queue_len_max, 0);
    }
    mix
}
