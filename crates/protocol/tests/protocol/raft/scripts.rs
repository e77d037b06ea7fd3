//! Scripted Raft scenarios that random simulations rarely reach.

use ringwood_protocol::Time;
use ringwood_protocol::raft::{
    Body, Change, Index, Message, Outcome, RaftNode, Role, Round, Stored, Term, Tuning,
};
use ringwood_types::NodeId;

use super::small;
use super::small::{Planted, Small};

fn node(n: u64) -> NodeId {
    NodeId::new(n)
}

/// Figure 8 of the Raft paper, with three nodes: an entry of an old term on a majority is not
/// committed, because a node without it may still be elected.
fn figure_8(planted: Planted) -> Option<String> {
    let mut small = Small::new(3, 3, true, planted);
    small.elect(1, &[2]);
    assert_eq!(
        (small.role(1), small.term(1), small.last(1)),
        (Role::Leader, 2, 2)
    );
    // No node receives its entry. Node 3 becomes leader with another entry, which no node receives
    // either.
    small.elect(3, &[2]);
    assert_eq!(
        (small.role(3), small.term(3), small.last(3)),
        (Role::Leader, 3, 2)
    );
    small.crash(1, 0);
    small.crash(3, 0);
    // Node 1 has not seen term 3 yet.
    small.elect(1, &[2]);
    assert_eq!((small.role(1), small.term(1)), (Role::Leader, 4));
    // Node 1 replicates its first entry to a majority, but not its entry of term 4.
    let reply = |body: &Body| matches!(body, Body::AppendReply { .. });
    while small.last(2) < 2 {
        assert!(small.pass_one(1, 2, |body| matches!(body, Body::Append { .. })));
        assert!(small.pass_one(2, 1, reply));
    }
    small.crash(1, 0);
    // The last entry of node 3 has the later term, so node 2 votes for it.
    small.elect(3, &[2]);
    assert_eq!(small.role(3), Role::Leader);
    small.talk(&[2, 3]);
    small.wake(3);
    small.talk(&[2, 3]);
    small.wake(3);
    small.talk(&[1, 2, 3]);
    assert!(planted.is_some() || small.applied(1) == small.applied(3));
    small.violation
}

#[test]
fn raft_3_entry_of_an_older_term_is_not_committed_by_counting_copies() {
    assert_eq!(figure_8(None), None);
}

/// A leader that has committed nothing in its term may not know the current configuration.
///
/// There are four nodes. Node 1 appends the removal of 4 and fails before replicating it. Node 2 is
/// elected and makes another change. If it may do so immediately, two disjoint majorities can
/// commit.
fn change_before_commit(planted: Planted) -> Option<String> {
    let mut small = Small::new(5, 4, true, planted);
    small.elect(1, &[2, 3]);
    small.talk(&[1, 2, 3, 4]);
    small.wake(1);
    small.talk(&[1, 2, 3, 4]);
    // Node 1 appends the removal of 4, which no node receives.
    small.change(1, 100, Change::Remove(node(4)));
    small.lose_all();
    small.elect(2, &[3, 4]);
    assert_eq!(small.role(2), Role::Leader);
    small.talk(&[2, 4]);
    // Node 2 has committed nothing in its term, but accepts the removal of 3.
    small.change(2, 101, Change::Remove(node(3)));
    let refused = small.outcomes.get(&101) == Some(&Outcome::NotApplied);
    if refused {
        return small.violation;
    }
    // {2, 4} is a majority of {1, 2, 4}, so node 2 commits the change.
    small.talk(&[2, 4]);
    small.wake(2);
    small.talk(&[2, 4]);
    // {1, 3} is a majority of {1, 2, 3}, so node 1 is elected and commits too.
    small.crash(1, 0);
    small.elect(1, &[3]);
    small.talk(&[1, 3]);
    small.wake(1);
    small.talk(&[1, 3]);
    small.violation
}

#[test]
fn raft_4_configuration_change_waits_for_a_commit_in_the_leaders_term() {
    assert_eq!(change_before_commit(None), None);
}

/// Node 3 has lost its log, and has elected itself under an old configuration.
#[test]
fn raft_7_messages_of_a_stale_leader_change_nothing() {
    let mut small = Small::new(3, 3, true, None);
    small.elect(1, &[2]);
    small.propose(1, 7);
    small.talk(&[1, 2]);
    small.wake(1);
    small.talk(&[1, 2]);
    small.lose_all();
    let state = |small: &Small| [1, 2].map(|id| (small.role(id), small.term(id), small.last(id)));
    let before = state(&small);
    for (to, term) in [(1, 2), (1, 9), (2, 9)] {
        let term = Term::new(term);
        let entry = ringwood_protocol::raft::Entry {
            index: Index::new(2),
            term,
            payload: ringwood_protocol::raft::Payload::Empty,
        };
        let body = Body::Append {
            prev: Index::new(1),
            prev_term: Term::new(1),
            entries: vec![entry],
            commit: Index::new(2),
            round: Round::default(),
        };
        small.net.push((3, to, Message { term, body }));
        assert!(small.pass_one(3, to, |_| true));
        assert_eq!((state(&small), small.net.len()), (before, 0));
    }
}

#[test]
fn a_crashed_sole_voter_does_not_contradict_its_learner() {
    let mut small = Small::new(2, 1, false, None);
    small.wake(1);
    small.write_all(1);
    assert_eq!(small.role(1), Role::Leader);
    small.change(1, 1, Change::AddLearner(node(2)));
    small.talk(&[1, 2]);
    small.wake(1);
    small.talk(&[1, 2]);
    assert_eq!(small.applied(2), small.applied(1));
    // It is re-elected with nothing of that term on disk, so it must not have sent anything in it.
    small.crash(1, 0);
    small.wake(1);
    let before = small.net.len();
    assert_eq!(
        before, 0,
        "a message of a term that is not durable: {:?}",
        small.net
    );
    small.propose(1, 7);
    small.crash(1, 0);
    small.wake(1);
    small.write_all(1);
    small.propose(1, 8);
    small.talk(&[1, 2]);
    small.wake(1);
    small.talk(&[1, 2]);
    assert_eq!(
        (small.applied(2), small.violation.take()),
        (small.applied(1), None)
    );
    assert!(matches!(small.outcomes[&8], Outcome::Applied(_)));
}

#[test]
fn a_joint_change_needs_both_majorities() {
    joint_change(None);
}

fn joint_change(planted: Planted) {
    let mut small = Small::new(4, 3, true, planted);
    small.elect(1, &[2]);
    small.talk(&[1, 2, 3]);
    small.change(1, 1, Change::AddLearner(node(4)));
    small.talk(&[1, 2, 3, 4]);
    small.wake(1);
    small.talk(&[1, 2, 3, 4]);
    small.change(
        1,
        2,
        Change::Replace {
            joins: node(4),
            leaves: node(3),
        },
    );
    assert!(small.members(1).is_joint());
    let before = small.commit(1);
    // {1, 4} is no majority of the old voters, and {1, 3} none of the new ones.
    small.talk(&[1, 4]);
    assert_eq!(small.commit(1), before);
    small.lose_all();
    small.talk(&[1, 3]);
    assert_eq!(small.commit(1), before);
    small.wake(1);
    small.talk(&[1, 2, 3, 4]);
    small.wake(1);
    small.talk(&[1, 2, 3, 4]);
    let members = small.members(1);
    assert!(!members.is_joint());
    assert_eq!(members.voters(), [node(1), node(2), node(4)]);
    assert_eq!(members.learners(), [node(3)]);
    assert!(matches!(small.outcomes[&2], Outcome::Applied(_)));
}

#[test]
fn raft_4_two_voters_change_jointly_and_neither_is_required() {
    let mut small = three_led_by_1();
    let two = [node(2), node(3)];
    for (id, change, voters) in [
        (1, Change::DemoteTwo(two), 1),
        (2, Change::PromoteTwo(two), 3),
    ] {
        small.wake(1);
        small.talk(&[1, 2, 3]);
        let before = small.commit(1);
        small.change(1, id, change);
        small.talk(&[1]);
        assert_eq!(small.commit(1), before, "one is no majority of the three");
        small.talk(&[1, 2]);
        assert!(!small.members(1).is_joint());
        assert_eq!(small.members(1).voters().len(), voters);
    }
}

#[test]
fn configuration_is_reverted_with_its_entry_and_installed_with_a_snapshot() {
    configurations(None);
}

fn configurations(planted: Planted) {
    let mut small = Small::new(4, 4, true, planted);
    let settle = |small: &mut Small, leader, among: &[u64]| {
        for _ in 0..2 {
            small.talk(among);
            small.wake(leader);
        }
        small.talk(among);
    };
    small.elect(1, &[2, 3]);
    settle(&mut small, 1, &[1, 2, 3, 4]);
    small.change(1, 1, Change::Remove(node(3)));
    assert_eq!(small.members(1).voters().len(), 3);
    small.elect(2, &[3, 4]);
    settle(&mut small, 2, &[1, 2, 3, 4]);
    assert_eq!(small.members(1).voters().len(), 4, "its entry was cut off");
    assert_eq!(small.outcomes[&1], Outcome::NotApplied);
    // Node 3 misses the following entries until it needs a snapshot.
    small.change(2, 2, Change::Remove(node(1)));
    small.propose(2, 3);
    settle(&mut small, 2, &[2, 4]);
    assert!(matches!(small.outcomes[&3], Outcome::Applied(_)));
    small.compact(2);
    small.lose_all();
    small.wake(2);
    settle(&mut small, 2, &[2, 3, 4]);
    assert_eq!(small.members(3).voters(), [node(2), node(3), node(4)]);
    assert_eq!(
        (small.applied(3), small.violation.take()),
        (small.applied(2), None)
    );
}

#[test]
fn lagging_learner_is_not_promoted() {
    lagging_learner(None);
}

fn lagging_learner(planted: Planted) {
    // Three nodes form a majority without the learner, so only its lag can prevent the promotion.
    let mut small = Small::new(4, 3, true, planted);
    small.elect(1, &[2]);
    small.talk(&[1, 2, 3]);
    small.change(1, 1, Change::AddLearner(node(4)));
    small.talk(&[1, 2, 3, 4]);
    for number in 10..80 {
        small.propose(1, number);
        small.talk(&[1, 2, 3]);
    }
    small.change(1, 2, Change::Promote(node(4)));
    assert_eq!(small.outcomes.get(&2), Some(&Outcome::NotApplied));
}

#[test]
fn empty_member_installs_a_snapshot_from_before_it_joined() {
    let mut small = Small::new(2, 1, true, None);
    small.wake(1);
    for number in 1..6 {
        small.propose(1, number);
    }
    // Take the snapshot before node 2 is a member.
    small.compact(1);
    small.change(1, 9, Change::AddLearner(node(2)));
    small.talk(&[1, 2]);
    small.wake(1);
    small.talk(&[1, 2]);
    assert_eq!(
        (small.applied(2), small.violation.take()),
        (small.applied(1), None)
    );
    small.change(1, 10, Change::Promote(node(2)));
    small.talk(&[1, 2]);
    assert_eq!(small.members(2).voters().len(), 2);
}

#[test]
fn a_member_with_an_empty_disk_receives_the_whole_log() {
    let mut small = three_led_by_1();
    small.wake(1);
    small.talk(&[1, 2, 3]);
    assert_eq!(small.applied(3), small.applied(1));
    small.change(1, 1, Change::Remove(node(3)));
    small.talk(&[1, 2, 3]);
    small.lose_all();
    small.wipe(3, 1);
    small.change(1, 2, Change::AddLearner(node(3)));
    for _ in 0..3 {
        small.talk(&[1, 2, 3]);
        small.wake(1);
    }
    assert_eq!(
        (small.applied(3), small.violation.take()),
        (small.applied(1), None)
    );
}

#[test]
fn raft_1_a_member_that_lost_its_disk_does_not_vote_twice_in_a_term() {
    let mut small = Small::new(5, 5, true, None);
    let ask = |small: &mut Small, from: u64, asks_first: bool, voters: &[u64]| {
        let vote = |body: &Body| matches!(body, Body::Vote { pre, .. } if *pre == asks_first);
        let reply = |body: &Body| matches!(body, Body::VoteReply { pre, .. } if *pre == asks_first);
        for &voter in voters {
            assert!(small.pass_one(from, voter, vote));
            small.write_all(voter);
            assert!(small.pass_one(voter, from, reply));
            small.write_all(from);
        }
    };
    // Two nodes campaign in the same term: 5 has two votes, and 1 has three.
    small.wake(5);
    ask(&mut small, 5, true, &[3, 4]);
    small.wake(1);
    ask(&mut small, 1, true, &[2, 3]);
    ask(&mut small, 5, false, &[4]);
    ask(&mut small, 1, false, &[2, 3]);
    assert_eq!(
        (small.role(1), small.role(5)),
        (Role::Leader, Role::Candidate)
    );
    small.talk(&[1, 2, 4]);
    small.change(1, 1, Change::Remove(node(3)));
    small.talk(&[1, 2, 4]);
    assert_eq!(small.members(4).voters().len(), 4);
    // The vote request from 5 to 3 arrives late.
    small.wipe(3, 1);
    ask(&mut small, 5, false, &[3]);
    assert_eq!((small.term(1), small.term(5)), (2, 2));
    assert_ne!(small.role(5), Role::Leader);
}

/// The founder first receives the start of the log, in which it was the only member.
#[test]
fn raft_4_a_founder_that_lost_its_disk_does_not_lead_alone() {
    let stands = |stands_from| {
        let mut stored = Stored::bootstrapped(node(1), [1].into());
        stored.hard.stands_from = Index::new(stands_from);
        let group = RaftNode::restore(node(1), 1, Time::ZERO, stored, Tuning::default());
        group.unwrap().next_deadline().is_some()
    };
    assert!(stands(0) && stands(1));
    assert!(!stands(2), "where its log must end is later");
}

#[test]
fn a_learner_that_never_responded_is_not_promoted() {
    let mut small = Small::new(4, 3, true, None);
    small.elect(1, &[2]);
    small.talk(&[1, 2, 3]);
    small.change(1, 1, Change::AddLearner(node(4)));
    small.talk(&[1, 2, 3]);
    small.change(1, 2, Change::Promote(node(4)));
    assert!(!small.members(1).has_voter(node(4)));
    small.talk(&[1, 2, 3, 4]);
    small.change(1, 3, Change::Promote(node(4)));
    assert!(small.members(1).has_voter(node(4)));
}

#[test]
fn raft_4_voters_do_not_shrink_to_an_unresponsive_quorum() {
    // Node 3 has either just missed a commit, or has missed none and has long been unresponsive.
    for just_now in [true, false] {
        let mut small = three_led_by_1();
        if just_now {
            small.propose(1, 9);
        } else {
            small.now = Time::from_micros(1);
            small.read(1, 9);
        }
        small.talk(&[1, 2]);
        small.change(1, 1, Change::Demote(node(2)));
        small.change(1, 2, Change::Remove(node(1)));
        small.change(1, 3, Change::Demote(node(3)));
        assert_eq!(small.members(1).voters(), [node(1), node(2)]);
    }
}

/// A late response acknowledges an entry that was on the lost disk.
#[test]
fn raft_2_acks_from_before_a_disk_loss_are_ignored() {
    let mut small = three_led_by_1();
    small.propose(1, 5);
    small.pass(1, 3);
    small.write_all(3);
    let said = |one: &small::Flying| (one.0, one.1) == (3, 1);
    let late: Vec<_> = small.net.extract_if(.., |one| said(one)).collect();
    assert!(!late.is_empty());
    small.change(1, 1, Change::Remove(node(3)));
    small.talk(&[1, 2]);
    small.lose_all();
    small.wipe(3, 1);
    small.change(1, 2, Change::AddLearner(node(3)));
    small.net.splice(0..0, late);
    for _ in 0..3 {
        small.talk(&[1, 2, 3]);
        small.wake(1);
    }
    assert_eq!(
        (small.applied(3), small.violation.take()),
        (small.applied(1), None)
    );
}

#[test]
fn removed_leader_steps_down_when_its_removal_is_committed() {
    let mut small = three_led_by_1();
    small.wake(1);
    small.talk(&[1, 2, 3]);
    small.change(1, 1, Change::Remove(node(1)));
    assert_eq!(small.role(1), Role::Leader);
    small.propose(1, 2);
    assert_eq!(
        small.outcomes.get(&2),
        Some(&Outcome::NotApplied),
        "it does not count itself"
    );
    small.talk(&[1, 2, 3]);
    assert_eq!(small.role(1), Role::Follower);
    small.elect(2, &[3]);
    assert_eq!(small.role(2), Role::Leader);
}

#[test]
fn a_node_removed_by_an_uncommitted_change_still_stands_for_election() {
    let mut small = Small::new(2, 2, true, None);
    small.elect(1, &[2]);
    small.talk(&[1, 2]);
    small.wake(1);
    small.talk(&[1, 2]);
    // Node 2 does not receive the change, so its log is too short to get the vote of node 1. Only
    // node 1 can become the leader.
    small.change(1, 1, Change::Remove(node(1)));
    small.lose_all();
    small.crash(1, 0);
    small.elect(2, &[1]);
    assert_eq!(small.role(2), Role::Follower);
    small.elect(1, &[2]);
    assert_eq!(
        small.role(1),
        Role::Leader,
        "its log is the one that is needed"
    );
    small.talk(&[1, 2]);
    assert_eq!(small.role(1), Role::Follower, "the change is committed");
    small.elect(2, &[]);
    assert_eq!(small.role(2), Role::Leader);
}

#[test]
fn raft_5_a_deposed_leader_serves_no_read() {
    let mut small = three_led_by_1();
    small.wake(1);
    small.talk(&[1, 2, 3]);
    small.elect(2, &[3]);
    small.talk(&[2, 3]);
    small.propose(2, 5);
    small.talk(&[2, 3]);
    assert!(matches!(small.outcomes[&5], Outcome::Applied(_)));
    let read = small.read(1, 1);
    assert_eq!(small.reads.get(&read), None, "it cannot know");
    small.talk(&[1, 2, 3]);
    assert_eq!(small.reads.get(&read), None);
    let read = small.read(2, 2);
    small.talk(&[2, 3]);
    assert_eq!(small.reads.get(&read), Some(&Index::new(small.commit(2))));
    let followers = small.read(3, 3);
    small.wake(2);
    small.talk(&[2, 3]);
    assert!(small.reads.contains_key(&followers));
}

#[test]
fn raft_5_a_response_to_an_earlier_round_confirms_no_later_read() {
    let mut small = three_led_by_1();
    small.wake(1);
    small.talk(&[1, 2, 3]);
    let first = small.read(1, 1);
    let reply = |body: &Body| matches!(body, Body::AppendReply { .. });
    // Node 2 responds to the round of the first read. The response stays in flight.
    small.pass(1, 2);
    // Meanwhile, node 3 becomes the leader and acknowledges a write.
    let answers: Vec<_> = small
        .net
        .iter()
        .filter(|one| one.0 == 2 && reply(&one.2.body))
        .cloned()
        .collect();
    small.elect(3, &[2]);
    small.talk(&[2, 3]);
    small.propose(3, 5);
    small.talk(&[2, 3]);
    let second = small.read(1, 2);
    small.net.extend(answers);
    small.pass(2, 1);
    assert!(small.reads.contains_key(&first), "it began before");
    assert_eq!(
        small.reads.get(&second),
        None,
        "it began after 5 was acknowledged"
    );
}

#[test]
fn leadership_transfers_to_an_up_to_date_voter() {
    let mut small = three_led_by_1();
    small.transfer(1, 3);
    small.propose(1, 4);
    assert_eq!(
        small.outcomes[&4],
        Outcome::NotApplied,
        "not while it hands over"
    );
    small.talk(&[1, 2, 3]);
    assert_eq!(
        (small.role(3), small.role(1)),
        (Role::Leader, Role::Follower)
    );
}

#[test]
fn a_stale_rejection_causes_no_message_storm() {
    let mut small = Small::new(2, 2, true, None);
    small.elect(1, &[2]);
    for number in 1..4 {
        small.propose(1, number);
    }
    small.talk(&[1, 2]);
    // An old rejection is delivered again.
    let body = Body::AppendReply {
        ok: false,
        index: Index::ZERO,
        prev: Index::new(1),
        round: Round::default(),
    };
    let term = Term::new(small.term(1));
    small.net.push((2, 1, Message { term, body }));
    small.pass(2, 1);
    assert!(small.net.is_empty(), "{:?}", small.net);
}

#[cfg(feature = "plant")]
mod plants {
    use ringwood_protocol::raft::injected_bugs::Plant;

    use super::*;

    #[test]
    fn figure_8_finds_a_leader_that_counts_copies_of_older_terms() {
        let found = figure_8(Some(Plant::OlderTermCounted));
        assert!(found.is_some_and(|why| why.contains("raft-2")));
    }

    #[test]
    fn disjoint_majorities_are_detected() {
        let found = change_before_commit(Some(Plant::ChangeBeforeCommit));
        assert!(found.is_some_and(|why| why.contains("raft-2")));
    }

    #[test]
    fn configuration_scripts_detect_their_injected_bugs() {
        let stories: [(Plant, fn(Planted)); 3] = [
            (Plant::OldQuorumIgnored, joint_change),
            (Plant::ConfigurationKept, configurations),
            (Plant::PromotedUnseen, lagging_learner),
        ];
        for (defect, story) in stories {
            let told = std::panic::catch_unwind(|| story(Some(defect)));
            assert!(told.is_err(), "{defect:?} is not found");
        }
    }
}

/// Returns three voters that have elected node 1 and exchanged all messages.
fn three_led_by_1() -> Small {
    let mut small = Small::new(3, 3, true, None);
    small.elect(1, &[2]);
    small.talk(&[1, 2, 3]);
    small
}
