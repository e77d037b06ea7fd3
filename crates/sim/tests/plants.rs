//! Checks that the simulator detects each injected bug within a fixed number of seeds.
//!
//! Set `RINGWOOD_SIM_FINDS` to continue until that many seeds have detected each bug. This shows
//! how often a bug is triggered. `RINGWOOD_SIM_BUG` selects the bugs whose names contain its value.
#![allow(clippy::unwrap_used)]

use std::convert::identity;
use std::iter;

use ringwood_backup::plant::InjectedBug as Backup;
use ringwood_control::topology::injected_bugs::Plant as Topology;
use ringwood_node::plant::Plant as Node;
use ringwood_protocol::quorum::plant::Plant as Coordinator;
use ringwood_sim::plant::Plant;
use ringwood_sim::{Mix, Violation, World};
use ringwood_strong::injected_bugs::Plant as Strong;

/// A bug, the invariants under which it may be reported, the number of seeds allowed to detect it,
/// and the seed to try first. That seed only saves time, so it may be out of date.
type Case<Bug> = (Bug, &'static [u8], u64, u64);

const ANY: &[u8] = &[];

#[test]
#[ignore = "slow"]
fn bugs_in_replication_and_expiry_are_detected() {
    let cases: &[Case<_>] = &[
        (Plant::AnswerBeforeSync, ANY, 200, 0),
        (Plant::PartitionLeftOut, ANY, 200, 0),
        (Plant::BoundIgnored, ANY, 200, 0),
        (Plant::HintDropped, ANY, 200, 0),
        (Plant::RangeSkipped, ANY, 200, 0),
        (Plant::CleanedUpEarly, ANY, 200, 6),
        (Plant::ActorIgnored, ANY, 200, 0),
        (Plant::GapSeen, ANY, 200, 0),
        (Plant::TtlCountedAnew, ANY, 200, 0),
        (Plant::TtlShort, ANY, 200, 9),
        (Plant::TtlLong, ANY, 200, 0),
    ];
    assert_detected(identity, cases);
}

#[test]
#[ignore = "slow"]
fn bugs_in_switches_are_detected() {
    let cases: &[Case<_>] = &[
        (Plant::SourceNotFenced, &[51], 60, 11),
        (Plant::FeedNotDrained, &[51], 20, 0),
        (Plant::SourceNotDemoted, &[51], 20, 1),
    ];
    assert_detected(identity, cases);
}

#[test]
#[ignore = "slow"]
fn bugs_in_nodes_are_detected() {
    let cases: &[Case<_>] = &[
        (Node::FenceIgnored, ANY, 200, 0),
        (Node::ExpiredDropped, ANY, 200, 1),
        (Node::AnyActorCounts, ANY, 1000, 28),
        (Node::SaidUnwritten, ANY, 200, 0),
        (Node::DotNotJournaled, ANY, 500, 19),
        (Node::AheadIgnored, ANY, 200, 0),
        (Node::BatchAnsweredEarly, ANY, 200, 0),
        (Node::BatchRepliesReversed, ANY, 200, 0),
        (Node::UnansweredBatchResent, ANY, 200, 5),
        (Node::ReadJoinsInFlight, ANY, 200, 0),
        (Node::HeldIntentNotReported, ANY, 200, 5),
        (Node::IntentMintedAtDelivery, ANY, 200, 0),
        (Node::IntentBelowFloorMinted, ANY, 200, 5),
        (Node::SlowClockServesExpired, &[19], 30, 0),
        (Node::IntentFloorNotReported, ANY, 200, 1),
    ];
    assert_detected(Plant::Node, cases);
}

#[test]
#[ignore = "slow"]
fn departure_1_node_that_is_decommissioned_while_cut_off_delivers_its_intents() {
    let bug = Node::SilentLeaverRemoved;
    assert_detected(Plant::Node, &[(bug, &[1], 40, 2)]);
    // With an odd seed, the node is marked permanently failed before it returns.
    let report = World::new(Plant::Node(bug).aimed_at(1)).live().unwrap();
    assert!(report.changes > 0 && report.returned > 0, "{report:?}");
}

/// No disk is lost in these runs. The lost writes have the level `one`, and their replica has moved.
#[test]
#[ignore = "slow"]
fn handover_1_move_excuses_no_lost_write() {
    let cases: &[Case<_>] = &[
        (Node::HandoverSkipped, &[12, 21], 20, 0),
        (Node::ClosedWithoutFailedNode, &[12, 21], 20, 0),
    ];
    assert_detected(Plant::Node, cases);
}

#[test]
#[ignore = "slow"]
fn bugs_in_ownerless_siblings_are_detected() {
    let cases: &[Case<_>] = &[
        (Node::ReceiptIgnored, ANY, 30, 0),
        (Node::ReceiptNotInherited, ANY, 30, 0),
        (Node::AnyReplicaAppliesIntents, ANY, 100, 0),
        (Node::NamedIntentSurvives, ANY, 100, 4),
        (Node::DoubtfulWriteHeld, ANY, 100, 3),
        (Node::IntentsReportedAsHints, &[27], 30, 1),
    ];
    assert_detected(Plant::Node, cases);
}

#[test]
#[ignore = "slow"]
fn bugs_in_expiring_counters_are_detected() {
    let cases: &[Case<_>] = &[
        (Node::CounterReadIgnored, &[8, 19], 30, 8),
        (Node::CounterWindowSlides, &[8, 19], 30, 0),
    ];
    assert_detected(Plant::Node, cases);
}

#[test]
#[ignore = "slow"]
fn bugs_in_table_loads_are_detected() {
    let cases: &[Case<_>] = &[
        (Node::PositionBeforeTables, ANY, 30, 2),
        (Node::HiddenRowNotMerged, ANY, 30, 0),
    ];
    assert_detected(Plant::Node, cases);
}

#[test]
#[ignore = "slow"]
fn bugs_in_checkpoints_are_detected() {
    let cases: &[Case<_>] = &[
        (Node::CheckpointOutlivesLoad, &[9], 30, 0),
        (Node::CheckpointOmitsUnseenDots, &[9], 30, 0),
    ];
    assert_detected(Plant::Node, cases);
}

#[test]
#[ignore = "slow"]
fn bugs_in_turns_are_detected() {
    let cases: &[Case<_>] = &[
        (Node::LaneAnswersBeforeSync, ANY, 200, 3),
        (Node::LaneConfusesRequests, ANY, 200, 60),
        (Node::MintedVersionsSwapped, ANY, 200, 0),
        (Node::NewerRecordWithheld, ANY, 200, 0),
    ];
    assert_detected(Plant::Node, cases);
}

/// Three other bugs need a thousand seeds or more. The smaller simulations in `ringwood_protocol`
/// cover them.
#[test]
#[ignore = "slow"]
fn bugs_in_coordinators_are_detected() {
    let cases: &[Case<_>] = &[
        (Coordinator::OlderIgnored, ANY, 500, 41),
        (Coordinator::MintedAgainBehind, ANY, 200, 0),
        (Coordinator::AnswersCarried, ANY, 200, 10),
        (Coordinator::SilenceIsNo, ANY, 200, 11),
        (Coordinator::FirstAnswerOnly, ANY, 200, 0),
    ];
    assert_detected(Plant::Coordinator, cases);
}

/// Other checks would detect the consequences of these bugs, and so hide a broken check.
#[test]
#[ignore = "slow"]
fn bugs_are_reported_under_their_own_invariant() {
    let cases: &[Case<_>] = &[
        (Plant::AllIsOne, &[1], 200, 0),
        (Plant::Node(Node::CountsFromZero), &[7], 200, 0),
        (Plant::SuccessorIgnored, &[13], 200, 0),
        (Plant::RepairMints, &[15], 200, 0),
        (Plant::ReadNotMonotonic, &[16], 200, 64),
        (Plant::Node(Node::ScanNotRepaired), &[16], 200, 0),
        (Plant::Node(Node::SetReadNotRepaired), &[16], 200, 12),
        (Plant::SuspectGivenUp, &[20], 200, 0),
        (Plant::OneSurvivorKept, &[1, 21], 30, 0),
        (Plant::GroupTorn, &[24], 200, 0),
        (Plant::Node(Node::StoredTokensAccepted), &[35], 30, 1),
        (Plant::Coordinator(Coordinator::NeverFinal), &[27], 200, 0),
    ];
    assert_detected(identity, cases);
}

#[test]
#[ignore = "slow"]
fn bugs_in_the_topology_of_regions_are_detected() {
    let cases: &[Case<_>] = &[
        (Topology::RebuiltFromRemoteSources, &[1], 100, 0),
        (Topology::RegionOpenedPartlyFilled, ANY, 30, 0),
        (Topology::RegionReadmittedWithData, &[20], 30, 0),
        (Topology::IncarnationsReissued, &[26], 30, 0),
    ];
    assert_detected(|bug| Plant::Node(Node::Topology(bug)), cases);
}

#[test]
#[ignore = "slow"]
fn bugs_in_regional_quorums_and_purges_are_detected() {
    let in_coordinators: &[Case<_>] = &[
        (Coordinator::RemoteAckCountsLocally, &[2, 43], 30, 0),
        (Coordinator::EachQuorumIgnoresFillingRegion, &[2], 100, 0),
    ];
    assert_detected(Plant::Coordinator, in_coordinators);
    let in_nodes: &[Case<_>] = &[
        (Node::StableClockOfOneRegion, &[41], 100, 0),
        (Node::HorizonOfOneRegion, &[41], 100, 1),
    ];
    assert_detected(Plant::Node, in_nodes);
}

#[test]
#[ignore = "slow"]
fn bugs_in_shipping_are_detected() {
    let cases: &[Case<_>] = &[
        (Node::RegionHintWrittenLate, &[42], 30, 0),
        (Node::RegionHintDroppedUnflagged, &[42], 30, 0),
        (Node::LagResetByDroppedHint, &[44], 30, 0),
        (Node::LagResetByLostDisk, &[44], 200, 2),
    ];
    assert_detected(Plant::Node, cases);
}

#[test]
#[ignore = "slow"]
fn bugs_in_backups_are_detected() {
    let cases: &[Case<_>] = &[
        (Backup::OneReplicaRead, &[26], 200, 0),
        (Backup::ManifestBeforeData, &[26], 200, 0),
        (Backup::SharedObjectPruned, &[26], 200, 0),
        (Backup::SwitchedBeforeLoad, &[26], 20, 0),
        (Backup::HiddenNamespacesKept, &[26], 20, 0),
    ];
    assert_detected(Plant::Backup, cases);
}

#[test]
#[ignore = "slow"]
fn bugs_in_extensions_are_detected() {
    let cases: &[Case<_>] = &[
        (Node::ExtensionRewritesValue, &[10], 30, 1),
        (Node::ExtensionsUnranked, &[1], 30, 0),
    ];
    assert_detected(Plant::Node, cases);
}

#[test]
#[ignore = "slow"]
fn bugs_in_large_values_are_detected() {
    let cases: &[Case<_>] = &[
        (Node::ManifestBeforeChunks, &[36], 30, 1),
        (Node::SiblingManifestIgnored, &[36], 30, 0),
        (Node::AbsentReplicaIgnored, &[36], 100, 73),
        (Node::ClosedUploadCommitted, &[36], 100, 17),
        (Node::ChunksInOneRegion, &[36], 30, 0),
        (Node::RemoteManifestIgnored, &[36], 30, 2),
    ];
    assert_detected(Plant::Node, cases);
}

/// After a power failure, the node finds a pointer without its chunk and cannot start. The simulator
/// panics if that happens on a disk without faults.
#[test]
#[ignore = "slow"]
fn chunk_that_is_acknowledged_before_its_sync_is_detected() {
    let plant = Plant::ChunkNotSynced;
    let is_detected = |&seed: &u64| match std::panic::catch_unwind(|| find(seed, plant, ANY)) {
        Ok(found) => found.is_some(),
        Err(panic) => panic.downcast_ref::<String>().unwrap().contains(".vlog"),
    };
    let seed = (0..30).find(is_detected).expect("no seed detects the bug");
    World::new(plant.aimed_at(seed)).live().unwrap();
}

/// The other bugs need rare sequences of events. The tests of `ringwood_strong` and
/// `ringwood_backup` cover them.
#[test]
#[ignore = "slow"]
fn bugs_in_strong_namespaces_are_detected() {
    let cases: &[Case<_>] = &[
        (Strong::FailureWithoutReadIndex, &[17], 100, 2),
        (Strong::ReadIgnoresLock, &[17], 30, 2),
        (Strong::AppliedIndexSeparate, &[30], 30, 0),
        (Strong::SoleVoterAnswersEarly, &[17, 31], 30, 0),
        (Strong::MarkOutlivesState, &[17, 30], 30, 0),
        (Strong::StalledLeaderStays, &[27], 30, 1),
        (Strong::NoSharedLocks, &[17], 30, 0),
        (Strong::CutAtDifferentPoints, &[17], 30, 1),
        (Strong::NoDeduplication, &[32], 30, 0),
        (Strong::FailureNotRecorded, &[32], 30, 0),
        (Strong::FollowerExpiresKey, &[17], 30, 1),
        (Strong::DeposedLeaderRenewsLease, &[34], 100, 16),
        (Strong::DeadLeaseAcquires, &[34], 30, 0),
        (Strong::ProgressBeforeEvents, &[33], 30, 0),
        (Strong::ResumeGoesBackwards, &[33], 30, 0),
        (Strong::EventLostAtFloor, &[33], 30, 0),
        (Strong::SlowWatcherLosesEvents, &[33], 30, 0),
        (Strong::ElementsSurviveHead, &[30], 30, 0),
        (Strong::DeletionUnnoticed, &[17], 30, 2),
        (Strong::RemoteLearnerVotes, &[27], 10, 0),
        (Strong::LearnerReadsLocally, &[17], 10, 1),
    ];
    assert_detected(Plant::Strong, cases);
}

#[test]
#[ignore = "slow"]
fn present_that_precedes_an_acknowledged_transaction_is_detected() {
    let cases: &[Case<_>] = &[(Strong::PresentIgnoresPrepared, &[33], 30, 0)];
    assert_detected(Plant::Strong, cases);
}

#[test]
#[ignore = "slow"]
fn bugs_in_past_versions_are_detected() {
    let cases: &[Case<_>] = &[
        (Strong::PastPrunedEarly, &[38], 20, 0),
        (Strong::PruningKeepsFloor, &[38], 20, 0),
        (Strong::SplitDropsPast, &[38], 20, 0),
    ];
    assert_detected(Plant::Strong, cases);
}

#[test]
#[ignore = "slow"]
fn progress_that_overtakes_a_backlog_is_detected() {
    let cases: &[Case<_>] = &[(Strong::ProgressSkipsBacklog, &[33], 20, 0)];
    assert_detected(Plant::Strong, cases);
}

#[test]
#[ignore = "slow"]
fn partial_deletions_and_revisions_without_events_are_detected() {
    let cases: &[Case<_>] = &[
        (Strong::DeletionEndsEarly, &[17], 10, 0),
        (Strong::ReadShowsEmptyEntry, &[33], 10, 0),
    ];
    assert_detected(Plant::Strong, cases);
}

#[test]
#[ignore = "slow"]
fn bugs_in_long_leases_are_detected() {
    let cases: &[Case<_>] = &[
        (Strong::KeepAliveKeepsCheckpoint, &[34], 30, 0),
        (Strong::LeaseCheckpointIgnored, &[34], 30, 0),
        (Strong::MovedLeaseNotForwarded, &[34], 30, 0),
    ];
    assert_detected(Plant::Strong, cases);
}

#[test]
#[ignore = "slow"]
fn bugs_in_renewals_are_detected() {
    let cases: &[Case<_>] = &[
        (Strong::SealedLeaderServes, ANY, 30, 4),
        (Strong::UnsealedCopyFounds, ANY, 30, 7),
    ];
    assert_detected(Plant::Strong, cases);
}

#[test]
#[ignore = "slow"]
fn bugs_in_strong_lanes_are_detected() {
    let cases: &[Case<_>] = &[
        (Strong::CopyInWrongLane, ANY, 30, 0),
        (Strong::LanesShareRequestIds, ANY, 30, 0),
        (Strong::WritePassesLongEvaluation, ANY, 30, 0),
        (Strong::LargeEntryKeepsOldRows, ANY, 30, 0),
        (Strong::SubscriptionSkipsEvents, ANY, 30, 0),
    ];
    assert_detected(Plant::Strong, cases);
}

/// The scripted tests of splits in `ringwood_strong` find the other bugs, which need rarer events.
#[test]
#[ignore = "slow"]
fn bugs_in_splits_are_detected() {
    let cases: &[Case<_>] = &[
        (Strong::FinishWithoutSeal, ANY, 100, 1),
        (Strong::FinishBeforeTail, ANY, 100, 1),
        (Strong::SealedParentReads, ANY, 100, 1),
        (Strong::SealedParentRenewsLease, ANY, 100, 4),
        (Strong::FillingChildExpires, ANY, 100, 4),
        (Strong::UnsealOnTimeout, ANY, 100, 0),
        (Strong::NoUnseal, ANY, 100, 0),
        (Strong::SealIgnoresPrepared, ANY, 100, 3),
        (Strong::DecideAfterSeal, ANY, 100, 3),
        (Strong::RecordsFollowFirstKey, ANY, 100, 0),
        (Strong::TokenFailsBeforeReplay, ANY, 100, 7),
        (Strong::ImportRestampsRevision, ANY, 100, 0),
        (Strong::LoadKeptWithoutReplicas, ANY, 100, 0),
        (Strong::LoadConfirmedBeforeTables, ANY, 100, 0),
        (Strong::ImportEmitsEvents, ANY, 100, 0),
        (Strong::RenameLeavesElements, ANY, 100, 0),
        (Strong::WatchSkipsParentTail, ANY, 100, 0),
    ];
    assert_detected(Plant::Strong, cases);
    let in_topology: &[Case<_>] = &[
        (Topology::ChildKeepsGeneration, ANY, 30, 0),
        (Topology::ForceKeepsSplit, ANY, 100, 1),
    ];
    assert_detected(|bug| Plant::Node(Node::Topology(bug)), in_topology);
}

#[test]
#[ignore = "slow"]
fn bugs_in_merges_are_detected() {
    let cases: &[Case<_>] = &[
        (Strong::MergeDropsKeys, &[17, 33], 30, 0),
        (Strong::MergeDropsRecords, &[32], 30, 0),
        (Strong::MergeIgnoresPrepared, ANY, 250, 21),
        (Strong::WatchSkipsOtherParent, &[33], 100, 0),
    ];
    assert_detected(Plant::Strong, cases);
}

#[test]
#[ignore = "slow"]
fn bugs_under_partial_faults_are_detected() {
    let cases: &[Case<_>] = &[
        (Strong::LaggingFollowerKeepsWatches, &[37], 30, 0),
        (Strong::SlowLeaderStays, &[37], 30, 1),
        (Strong::CutLinkNotBypassed, &[37], 30, 0),
        (Strong::NewestWaiterFirst, &[37], 30, 0),
        (Strong::ExpiryByOwnClock, &[19], 30, 1),
    ];
    assert_detected(Plant::Strong, cases);
}

#[test]
#[ignore = "slow"]
fn bugs_in_healing_are_detected() {
    let cases: &[Case<_>] = &[
        (Plant::Node(Node::DamageDroppedEarly), ANY, 30, 0),
        (Plant::Node(Node::ClockOutlivesDamage), ANY, 30, 6),
        (Plant::Node(Node::DamagedSourceOmitsKeys), ANY, 30, 0),
        (Plant::Node(Node::GapTakenAsDeleted), ANY, 60, 0),
        (Plant::Node(Node::ProofFromOldClock), ANY, 60, 7),
        (Plant::Node(Node::RangeGivenUpTogether), ANY, 60, 1),
        (Plant::Node(Node::VotesAfterKnownLoss), &[46], 60, 5),
        (
            Plant::Node(Node::Topology(Topology::ReplicasGiveUpTogether)),
            ANY,
            30,
            1,
        ),
        (Plant::Strong(Strong::HealingDropsEntries), ANY, 30, 0),
        (Plant::Strong(Strong::DamagedCopyCloses), &[46], 30, 4),
        (Plant::Strong(Strong::DamageReachesClient), &[27], 30, 2),
    ];
    assert_detected(identity, cases);
}

#[test]
#[ignore = "slow"]
fn bugs_in_resumed_reads_and_key_indexes_are_detected() {
    let cases: &[Case<_>] = &[
        (Plant::MissingBlockSkipped, ANY, 30, 0),
        (Plant::Node(Node::KeyNotIndexed), ANY, 30, 0),
    ];
    assert_detected(identity, cases);
}

#[test]
#[ignore = "slow"]
fn bugs_in_reads_of_changes_are_detected() {
    let cases: &[Case<_>] = &[
        (Node::ChangesNotReadAgain, ANY, 30, 1),
        (Node::ChangesIgnoreRegion, ANY, 30, 0),
        (Node::ChangesIgnorePurges, ANY, 30, 0),
        (Node::KeptDeletesPurged, &[50], 30, 0),
    ];
    assert_detected(Plant::Node, cases);
}

#[test]
#[ignore = "slow"]
fn bugs_in_placement_by_space_are_detected() {
    let cases: &[Case<_>] = &[(Node::SpaceIgnored, &[6, 27], 30, 1)];
    assert_detected(Plant::Node, cases);
}

fn assert_detected<Bug: Copy>(to_plant: fn(Bug) -> Plant, cases: &[Case<Bug>]) {
    let wanted = std::env::var("RINGWOOD_SIM_FINDS").map_or(1, |finds| finds.parse().unwrap());
    let selected = std::env::var("RINGWOOD_SIM_BUG").unwrap_or_default();
    let mut missed = Vec::new();
    for &(bug, invariants, budget, first) in cases {
        let plant = to_plant(bug);
        if !format!("{plant:?}").contains(&selected) {
            continue;
        }
        let seeds = iter::once(first).chain((0..budget).filter(|&seed| seed != first));
        let finds = seeds.filter_map(|seed| find(seed, plant, invariants));
        if finds.take(wanted).count() == 0 {
            missed.push(plant);
        }
    }
    assert!(missed.is_empty(), "no seed detects {missed:?}");
}

/// Returns the violation of one of `invariants` that `plant` causes for `seed`, if any. The same run
/// must pass without the bug.
fn find(seed: u64, plant: Plant, invariants: &[u8]) -> Option<Violation> {
    let sound = plant.aimed_at(seed);
    let planted = Mix {
        plant: Some(plant),
        ..sound.clone()
    };
    let found = World::new(planted).live().err()?;
    println!("{plant:?}: {found}");
    if invariants != ANY && !invariants.contains(&found.invariant) {
        return None;
    }
    World::new(sound).live().unwrap();
    Some(found)
}
