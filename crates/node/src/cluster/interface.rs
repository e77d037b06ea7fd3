//! What goes into a node's part in its cluster, and what comes out.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use ringwood_lsm::{Error, Ticket};
use ringwood_protocol::Time;
use ringwood_protocol::causality::Path;
use ringwood_protocol::consensus::{self, Change};
use ringwood_protocol::coordinator::Health;
use ringwood_protocol::handoff::{Handed, Pile};
use ringwood_protocol::membership;
use ringwood_protocol::topology::{Command, Namespace, Outcome, View};
use ringwood_protocol::transfer::{Failure, Page, Source};
use ringwood_types::{Epoch, NodeId, PartitionId};

use super::message::{Join, Joined, Propose, Proposed};
use crate::anti_entropy::scrub::Audited;
use crate::anti_entropy::streaming::{AskWords, Words};
use crate::storage::{KeyAt, Purged, Stable};

/// What machines of the same kind say to each other. May get lost: they repeat what matters.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Message {
    /// Members of the metadata group.
    Consensus(consensus::Message),
    /// Detectors of failures.
    Membership(membership::Message),
}

/// What happens to it.
#[derive(Debug)]
pub enum Input {
    /// The moment of [`Cluster::next_deadline`](super::Cluster::next_deadline) has come.
    Wake,
    /// Others hear a process that was started later as this node.
    Superseded {
        /// That one's generation.
        generation: u64,
    },
    /// Another node has said where it is reached. The caller vouches for it.
    Met {
        /// Which.
        node: NodeId,
        /// Its peer address.
        address: String,
    },
    /// A message has come. The caller vouches for the sender.
    Told {
        /// Whose.
        from: NodeId,
        /// What it says.
        message: Message,
    },
    /// What [`Effect::Write`] was about has ended.
    Written {
        /// As it was given.
        number: u64,
        /// How.
        result: Result<(), Error>,
    },
    /// A command is to be decided. Answered by [`Effect::Decided`].
    Propose {
        /// Comes back with the outcome.
        tag: u64,
        /// The command.
        command: Command,
        /// How long it is tried.
        until: Time,
    },
    /// Another node has a command decided. Answered by [`Effect::AnswerProposed`], or not at all.
    AskedToPropose {
        /// Comes back with the answer.
        ask: u64,
        /// Who asks. The caller vouches for it.
        from: NodeId,
        /// What.
        propose: Propose,
    },
    /// A node wants to join. Answered by [`Effect::AnswerJoined`].
    AskedToJoin {
        /// Comes back with the answer.
        ask: u64,
        /// What.
        join: Join,
    },
    /// The answer to [`Effect::Propose`]; `None`: there is none.
    Proposed {
        /// As it was given.
        number: u64,
        /// What was answered.
        answer: Option<Proposed>,
    },
    /// The answer to [`Effect::Join`]; `None`: there is none.
    Joined {
        /// As it was given.
        number: u64,
        /// What was answered.
        answer: Option<Joined>,
    },
    /// What became of [`Effect::Page`].
    Paged {
        /// As it was given.
        partition: PartitionId,
        /// As it was given.
        number: u64,
        /// The page that was applied.
        result: Result<Page, Failure>,
    },
    /// The answer to [`Effect::AskWords`]; `None`: there is none.
    Words {
        /// As it was given.
        number: u64,
        /// What was answered.
        words: Option<Words>,
    },
    /// What became of [`Effect::HandOver`].
    Handed {
        /// As it was given.
        number: u64,
        /// What became of it.
        handed: Handed,
    },
    /// This node has taken over a page of what another kept for it: [`Node::take_over`](crate::Node::take_over).
    TakenOver {
        /// Of this partition.
        partition: PartitionId,
        /// Whether some was dropped, as a page without any says, or was refused here.
        is_gap: bool,
    },
    /// What became of [`Effect::Audit`].
    Audited(Result<Audited, Failure>),
    /// What became of [`Effect::Purge`]; the default, where it failed.
    Purged(Purged),
    /// What became of [`Effect::LetGo`].
    LetGone {
        /// As it was given.
        partition: PartitionId,
        /// The epoch that had been applied here before, where it is gone.
        applied: Option<Epoch>,
    },
    /// A person changes the members of the metadata group, where this node leads it.
    Change(Change),
}

/// What it wants done.
#[derive(Debug)]
pub enum Effect {
    /// Send this, or drop it: never keep it for later.
    Tell {
        /// To this node.
        to: NodeId,
        /// What.
        message: Message,
    },
    /// Ask another node to have a command decided: [`Input::Proposed`].
    Propose {
        /// This one.
        to: NodeId,
        /// Comes back.
        number: u64,
        /// What.
        propose: Propose,
    },
    /// Ask a member whether it lives, whose name and address a newcomer has: [`Input::Joined`].
    Join {
        /// This one.
        to: NodeId,
        /// Comes back.
        number: u64,
        /// What the newcomer asked.
        join: Join,
    },
    /// Ask a source for the next page of a partition, and apply it: [`Node::next_page`](crate::Node::next_page),
    /// [`Node::pull`](crate::Node::pull) there, [`Node::take`](crate::Node::take) here. Answered by [`Input::Paged`].
    Page {
        /// Comes back.
        partition: PartitionId,
        /// Comes back.
        number: u64,
        /// Whom.
        source: Source,
        /// For what.
        path: Path,
    },
    /// Ask a node, which may be this one, for its word on partitions ([`Node::words`](crate::Node::words)): answered
    /// by [`Input::Words`].
    AskWords {
        /// This one.
        to: NodeId,
        /// Comes back.
        number: u64,
        /// What.
        ask: AskWords,
    },
    /// Hand over a page of what is kept for a replica, which may be this node: [`Node::hand_over`](crate::Node::hand_over),
    /// [`Node::take_over`](crate::Node::take_over) there, [`Node::handed_over`](crate::Node::handed_over) here. Answered
    /// by [`Input::Handed`].
    HandOver {
        /// Comes back.
        number: u64,
        /// Which.
        pile: Pile,
    },
    /// Audit a span of a partition, step by step: [`Node::audit`](crate::Node::audit). Answered by [`Input::Audited`];
    /// there is no other before that.
    Audit {
        /// Which.
        partition: PartitionId,
        /// Behind what.
        after: Option<KeyAt>,
    },
    /// Let go of a partition that this node is no replica of any more: [`Node::let_go`](crate::Node::let_go), answered
    /// by [`Input::LetGone`].
    LetGo {
        /// Comes back.
        partition: PartitionId,
    },
    /// Forget what all replicas of a partition have seen deleted: [`Node::purge`](crate::Node::purge). Answered by
    /// [`Input::Purged`]; there is no other before that.
    Purge {
        /// Which.
        partition: PartitionId,
        /// What all of them have seen.
        stable: Stable,
        /// Behind what.
        after: Option<KeyAt>,
    },
    /// The answer to [`Input::AskedToPropose`].
    AnswerProposed {
        /// As it was asked.
        ask: u64,
        /// The answer.
        answer: Proposed,
    },
    /// The answer to [`Input::AskedToJoin`].
    AnswerJoined {
        /// As it was asked.
        ask: u64,
        /// The answer.
        answer: Joined,
    },
    /// Say when this ticket is complete: [`Input::Written`].
    Write {
        /// Comes back.
        number: u64,
        /// The ticket.
        ticket: Ticket,
    },
    /// Others may be reached elsewhere from now on: [`Cluster::addresses`](super::Cluster::addresses).
    Addresses,
    /// The cluster is this from now on: [`Node::set_view`](crate::Node::set_view), which waits for the disk. A
    /// later one makes it needless, but for the namespaces.
    View {
        /// What the data path sees.
        view: Arc<View>,
        /// All namespaces, where any has changed: [`Node::set_namespaces`](crate::Node::set_namespaces).
        namespaces: Option<Vec<Namespace>>,
    },
    /// These others are not healthy, and no more: [`Node::set_health`](crate::Node::set_health).
    Unwell(BTreeMap<NodeId, Health>),
    /// What became of a command; `None`: nobody knows, it may still be applied.
    Decided {
        /// As it was proposed.
        tag: u64,
        /// What became of it.
        outcome: Option<Outcome>,
    },
    /// It takes no part any more, and the node must not serve.
    Stopped(Stopped),
}

/// Why a node takes no part in its cluster any more.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Stopped {
    /// It was removed.
    Removed,
    /// Another process was started from its data directory, or a copy of it, later.
    Superseded {
        /// That one's generation.
        generation: u64,
    },
    /// Another start was registered for it.
    Replaced,
    /// Its disk is an older copy, and only there stood what was decided for the cluster.
    DecidedAlone,
    /// Its part in the cluster ended by a defect.
    Broken,
}

impl fmt::Display for Stopped {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Removed => f.write_str(
                "this node was removed from its cluster; to come back it joins as a new one, with an empty data \
                 directory",
            ),
            Self::Superseded { generation } => write!(
                f,
                "another process runs as this node (its start number {generation}): two were started from one data \
                 directory, or from copies of it; stop one of them. If there is no other, a clock was wrong: start this one again"
            ),
            Self::Replaced => f.write_str(
                "another process was registered as this node after this one: two were started from one data \
                 directory, or from copies of it, or a new one has taken its name and address; stop one of them",
            ),
            Self::Broken => f.write_str(
                "this node's part in its cluster has failed, and the log says how: that is a defect of the program, or of its disk",
            ),
            Self::DecidedAlone => f.write_str(
                "this data directory is a copy, and lacks what this node has answered for, or nobody can tell. As it alone \
                 decided who is in the cluster, nobody can take it in anew. If the copy was made after the node had stopped, \
                 `ringwood vouch` says so. Else stop the node that has all data, make it the first of a new cluster with \
                 `ringwood recover`, and let this one join it with an empty data directory",
            ),
        }
    }
}

impl std::error::Error for Stopped {}
