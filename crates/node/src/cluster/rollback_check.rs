//! Finds out that this disk is an older copy: it lacks what its node has answered for.
//!
//! A copy that was made before the last start does not know that one's token. Of one that was made since, others know
//! how far the disk had come by what it told them (`disk_mark`), and what they have that was minted here. So they are asked
//! before this node answers for anything.
//!
//! Most nodes come up where they ran before, and then who is silent is not waited for: another may be down. But where the
//! directory was copied since, the silent one may be the one that knows better.
//!
//! # Invariants
//! - `older-1` (1): a start is registered once all others that can be reached have said what they know of this disk; in a
//!   copied directory, once all that are not given up have, and none of them had to say that it does not know. Else it is
//!   taken in anew, if there are enough others for that, and forgets nothing before.
//! - `older-2`: nor does it vote before, or tell others what was decided: it may have forgotten that. But who votes alone
//!   has nobody to ask, unless its directory was copied.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use ringwood_protocol::Time;
use ringwood_protocol::topology::{Partition, Replica, Stage};
use ringwood_types::{Clock, Epoch, NodeId, PartitionId};

use super::{About, Asking, Cluster, Stopped};
use crate::anti_entropy::streaming::{Word, Words};
use crate::coverage::sometimes;

/// How often one is asked that does not answer, though others do.
const TRIES: u32 = 2;

/// Where a copy knows of nobody else, those who know it have so long to find it: it may be of long ago.
const FOUND_WITHIN: Duration = Duration::from_secs(3);
/// A node that remembers to have decided alone, and has forgotten what, is to be taken in by others within this time. If
/// there are none that decide, only a person can help.
const TAKEN_IN_WITHIN: Duration = Duration::from_secs(10);

/// What a node waits for before it answers for data, though others answer it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Awaited {
    /// Its data directory was copied, and these have not said yet that it lacks nothing.
    Words(Vec<NodeId>),
    /// Its disk is an older copy, and most of those who vote have to take it in anew.
    Admission,
}

impl fmt::Display for Awaited {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Words(of) => {
                let of: Vec<String> = of.iter().map(NodeId::to_string).collect();
                write!(
                    f,
                    "its data directory was copied, and only {} may know what it lacks",
                    of.join(", ")
                )
            }
            Self::Admission => f.write_str(
                "its data directory is an older copy, or nobody can say, and most of the nodes that vote have to take it in anew",
            ),
        }
    }
}

/// What others have said since this start.
#[derive(Debug, Default)]
pub(super) struct Recall {
    began: Time,
    /// The directory was copied since the last registered start.
    is_copied: bool,
    /// One of the others did not know whether it lacks anything.
    is_unsure: bool,
    /// It remembers that it decided alone: until this time others may show that they do since.
    alone_until: Option<Time>,
    /// The others have taken it in anew: what it lacked is no question any more.
    is_taken_in: bool,
    /// All have answered who do, or this disk was found to be an older copy.
    is_over: bool,
    heard: BTreeSet<NodeId>,
    /// Who takes part in the cluster by the latest that was said.
    living: (Epoch, Vec<NodeId>),
    /// How often others were silent, since the first one was heard: before, it may have been this node that was cut off.
    silent: BTreeMap<NodeId, u32>,
    /// What they had forgotten by then, as all had seen it: this node too.
    purged: BTreeMap<PartitionId, Clock>,
}

impl Recall {
    pub(super) fn begin(now: Time, is_copied: bool) -> Self {
        if is_copied {
            tracing::warn!(
                "this data directory was copied since its node has run: it answers for nothing before all other nodes have \
                 said that it lacks nothing. If one of them is lost, and this copy was made after the node had stopped, stop \
                 it, and `ringwood vouch` says so"
            );
        }
        Self {
            began: now,
            is_copied,
            ..Self::default()
        }
    }

    fn is_over_with(&self, node: NodeId, decides_alone: bool) -> bool {
        let tries = self.silent.get(&node).copied().unwrap_or_default();
        let has_tried = tries >= TRIES && (decides_alone || !self.heard.is_empty());
        self.heard.contains(&node) || has_tried && !self.is_copied
    }
}

impl Cluster {
    /// Asks all others; whether no more of them will answer.
    pub(super) fn recalls(&mut self, now: Time) -> bool {
        if self.recall.is_over {
            return true;
        }
        let silent = self.yet_to_answer();
        for &other in &silent {
            let is_asked = |asking: &Asking| matches!(asking, Asking::Word { about: About::Recall, of, .. } if *of == other);
            if !self.asking.values().any(is_asked) {
                let partitions = self.shared_partitions(Some(other));
                self.ask_for_word(About::Recall, other, partitions);
            }
        }
        let is_found =
            !self.recall.heard.is_empty() || now.since(self.recall.began) >= FOUND_WITHIN;
        self.recall.is_over = silent.is_empty() && (is_found || !self.recall.is_copied);
        self.recall.is_over
    }

    /// Others that may know what this disk lacks, and have not said so.
    fn yet_to_answer(&self) -> Vec<NodeId> {
        let topology = self.topology();
        let (epoch, living) = &self.recall.living;
        let is_news = topology.is_some_and(|known| known.epoch() < *epoch);
        let lives = |node: NodeId| {
            let known = topology.and_then(|known| known.node(node));
            // Who was given up since this disk was copied, or removed, says nothing any more.
            known.is_none_or(|node| node.state.lives() && (!is_news || living.contains(&node.id)))
        };
        let decides_alone = self.decides_alone();
        let others = self.addresses().into_iter().map(|(node, _)| node);
        others
            .filter(|&node| lives(node) && !self.recall.is_over_with(node, decides_alone))
            .collect()
    }

    /// Where the node may be running whose directory this is a copy of: as it asks others, they would take that one for a
    /// leftover.
    #[must_use]
    pub fn original(&self) -> Option<String> {
        let known = self
            .topology()
            .and_then(|topology| topology.node(self.me))?;
        let is_elsewhere = known.peer_address != self.site.peer_address;
        (self.recall.is_copied && is_elsewhere).then(|| known.peer_address.clone())
    }

    /// Why it does not answer for data yet, where that is more than that nobody answers.
    #[must_use]
    pub fn awaits(&self) -> Option<Awaited> {
        let silent = || Some(self.yet_to_answer()).filter(|silent| !silent.is_empty());
        match &self.unregistered {
            Some(earlier) if earlier.is_empty() => Some(Awaited::Admission),
            Some(_) if self.recall.is_copied => silent().map(Awaited::Words),
            _ => None,
        }
    }

    /// Whether nobody else votes: it may be the only one left.
    fn decides_alone(&self) -> bool {
        let members = self.metadata.status().members;
        !members.is_joint() && members.voters().iter().eq([&self.me])
    }

    /// INVARIANT older-2
    pub(super) fn is_silent(&self) -> bool {
        let topology = self.topology();
        let is_member = topology.is_some_and(|known| known.node(self.me).is_some());
        let asks = !self.decides_alone() || self.recall.is_copied;
        let may_be_older = is_member && !self.recall.is_over && asks;
        self.unregistered.is_some() && (self.is_forgetful() || may_be_older)
    }

    /// The cluster knows this start. Whether this disk does now, too.
    pub(super) fn is_registered(&mut self, now: Time) -> bool {
        if self.is_older_copy() {
            self.forget_starts(now);
            return false;
        }
        let (store, random) = (&self.node.shared.store, &self.node.shared.random);
        // What others know of how far it had come is not true of what it holds now.
        let disk = self.recall.is_taken_in.then(|| random.next_u64());
        match self.starts.registered(store.db(), store.system(), disk) {
            Ok(()) => {
                self.node.shared.disk_marks.set_own(self.starts.disk());
                self.unregistered = None;
                self.recall = Recall::default();
                true
            }
            Err(error) => {
                tracing::debug!(%error, "that this start is registered cannot be noted; it is tried again");
                false
            }
        }
    }

    pub(super) fn recalled(&mut self, now: Time, of: NodeId, words: Option<&Words>) {
        if self.recall.is_over {
            return;
        }
        let Some(words) = words else {
            *self.recall.silent.entry(of).or_default() += 1;
            return;
        };
        if self.recall.heard.is_empty() {
            self.recall.silent.clear();
        }
        self.recall.heard.insert(of);
        if words.living.0 > self.recall.living.0 {
            self.recall.living.clone_from(&words.living);
        }
        for word in &words.words {
            let purged = self.recall.purged.entry(word.partition).or_default();
            purged.merge(&word.purged);
        }
        if self.unregistered.is_some() && self.is_outdated_by(words) {
            // Until that is noted, what it said is asked for again.
            self.recall.heard.remove(&of);
            return self.forget_starts(now);
        }
        self.recall.is_unsure |= self.recall.is_copied && words.told.is_none();
        self.look_after_itself(now);
    }

    /// Nobody can say whether this copy lacks something. Whether it is to be taken in anew for that.
    pub(super) fn is_distrusted(&mut self, now: Time) -> bool {
        if !self.recall.is_unsure {
            return false;
        }
        if self.decides_alone() {
            self.look_for_others(now);
            return true;
        }
        sometimes!(CopyDistrusted);
        tracing::warn!(
            "nobody can say whether this copy of a data directory lacks anything: it is taken in anew, as soon as enough of \
             those who vote are there. If it was made after the node had stopped, stop it, and `ringwood vouch` says so"
        );
        self.unregistered = Some(Vec::new());
        self.ask_to_be_readmitted(now);
        true
    }

    fn is_outdated_by(&self, words: &Words) -> bool {
        let store = &self.node.shared.store;
        let is_later = |word: &Word| {
            let logged = store.logged(word.partition);
            let last = word.seen.last(logged.incarnation);
            // Of one that is settled all counts as seen, whether or not it was ever written.
            last != u64::MAX && last > logged.counter
        };
        let lacks = |told| self.starts.lacks(told);
        words.told.is_some_and(lacks) || words.words.iter().any(is_later)
    }

    /// Whether this disk is an older copy, by the topology in which its start is registered: nobody is whole before it has
    /// begun its stint, and seen all that the others have purged.
    pub(super) fn is_older_copy(&self) -> bool {
        let Some(topology) = self.topology() else {
            return false;
        };
        let is_lacking = |(id, at): (PartitionId, &Partition)| {
            let joins = at
                .transition
                .as_ref()
                .filter(|one| one.stage == Stage::Join);
            let joins = joins.and_then(|one| one.joins);
            let is_whole = |one: &&Replica| one.node == self.me && !one.rebuilding;
            let mine = at.members().find(is_whole);
            let Some(mine) = mine.filter(|one| Some(**one) != joins) else {
                return false;
            };
            // Without others, or where a loss was accepted, it may have begun with nothing.
            if at.loss_accepted || at.replicas.iter().all(|one| one.node == self.me) {
                return false;
            }
            let told = self.node.shared.store.told(id);
            let seen = told.known.clocks().seen();
            told.stint.incarnation != Some(mine.incarnation)
                || (self.recall.purged.get(&id)).is_some_and(|purged| !seen.contains(purged))
        };
        let ids = topology.ring().partitions().iter();
        ids.zip(topology.partitions()).any(is_lacking)
    }

    /// It was taken in anew, and begins with what others tell it.
    pub(super) fn is_taken_in(&mut self) {
        self.recall.is_over = true;
        self.recall.is_unsure = false;
        self.recall.alone_until = None;
        self.recall.is_taken_in = true;
    }

    /// That it decides alone may be long ago, too.
    fn look_for_others(&mut self, now: Time) {
        self.recall.is_over = true;
        self.recall.alone_until = Some(now.after(TAKEN_IN_WITHIN));
        self.unregistered = Some(Vec::new());
        self.ask_to_be_readmitted(now);
    }

    /// Asks to be taken in, as it has forgotten what it promised.
    pub(super) fn wait_for_admission(&mut self, now: Time) {
        match self.recall.alone_until {
            Some(until) if until <= now => self.stop(Stopped::DecidedAlone),
            _ => self.ask_to_be_readmitted(now),
        }
    }

    /// What this disk remembers of starts says nothing of what it holds.
    pub(super) fn forget_starts(&mut self, now: Time) {
        if self.decides_alone() {
            return self.look_for_others(now);
        }
        let shared = &self.node.shared;
        let (db, system) = (shared.store.db(), shared.store.system());
        if let Err(error) = self.starts.forget(db, system, &*shared.random) {
            tracing::error!(%error, "this disk is an older copy, and that cannot be noted");
            return;
        }
        sometimes!(OlderDisk);
        shared.disk_marks.set_own(self.starts.disk());
        self.recall.is_over = true;
        tracing::warn!(
            "this disk lacks what its node has answered for: it is an older copy. What it promised since is forgotten, and \
             it is taken in anew, as soon as enough of those who vote are there; if they never will be, see `ringwood recover`"
        );
        self.unregistered = Some(Vec::new());
        self.ask_to_be_readmitted(now);
    }
}
