//! The audit of one span, from question to question.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use ringwood_env::UnixMillis;
use ringwood_protocol::causality::Conflict;
use ringwood_protocol::causality::audit::{judge, restore};
use ringwood_protocol::transfer::Failure;
use ringwood_types::{Epoch, NodeId, Object, PartitionId, Sibling};

use super::merkle_tree::{Tree, outline, outline_of};
use super::message::{About, Inquiry, Says, Span, Testimony};
use super::responder::KEYS_AT_ONCE;
use crate::error::NodeError;
use crate::namespace::Namespace;
use crate::node::{Node, Shared};
use crate::request::limits::check_key;
use crate::storage::{KeyAt, Told};

/// Disputed keys of a span that the log names.
const NAMED_MAX: u64 = 16;

/// How an audit goes on.
#[derive(Debug)]
pub enum AuditStep {
    /// Ask this node ([`Node::testify`] there), and give its answer to [`Auditor::hear`].
    Ask(NodeId, Inquiry, Box<Auditor>),
    /// The span is done.
    Done(Audited),
}

/// What came of the audit of a span.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Audited {
    /// Its last key. `None`: that was the end of the partition.
    pub up_to: Option<KeyAt>,
    /// Bytes that were read for it here, or came.
    pub len: u64,
    /// Keys of which this node had lost something, and has it again.
    pub mended: u64,
    /// Keys in which replicas differ, and nothing says who is right.
    pub disputed: u64,
}

/// An audit that waits for an answer. To drop it does no harm.
#[derive(Debug)]
pub struct Auditor {
    partition: PartitionId,
    epoch: Epoch,
    /// The other replicas, from the next one on: trees are compared with that.
    others: Vec<NodeId>,
    span: Span,
    tree: Tree,
    /// Keys that differ, and were not looked at yet.
    suspects: BTreeSet<KeyAt>,
    /// Those that are looked at a second time: a write or a purge came between verdict and mend.
    put_off: BTreeSet<KeyAt>,
    /// Those that are being looked at, and what this node knew before it did.
    cases: Vec<Case>,
    told: Told,
    awaits: Awaits,
    found: Audited,
}

#[derive(Clone, Copy, Debug)]
enum Awaits {
    Leaves,
    Differences,
    /// Of the other replica at this place.
    Outlines(usize),
    Objects(usize),
}

/// A key that differs. Versions are outlines here.
#[derive(Debug)]
struct Case {
    namespace: Arc<Namespace>,
    place: KeyAt,
    held: Object,
    others: Vec<Object>,
    lost: Vec<Sibling>,
}

impl Case {
    fn conflict(&self) -> Conflict {
        match self.namespace.policy().conflicts.keeps_siblings() {
            true => Conflict::Siblings,
            false => Conflict::LastWriteWins,
        }
    }

    /// The first of the others that has all that was lost. Where none has, the key is being written.
    fn source(&self) -> Option<usize> {
        let has_all = |other: &Object| self.lost.iter().all(|one| other.siblings().contains(one));
        let source = self.others.iter().position(has_all);
        source.filter(|_| !self.lost.is_empty())
    }

    /// The key with what it has lost, unless it has changed here or at its source since it was judged.
    fn mended(&self, mut held: Object, source: &Object) -> Option<Object> {
        if outline(&held) != self.held {
            return None;
        }
        for lost in &self.lost {
            let found = source
                .get(lost.dot())
                .filter(|one| outline_of(one) == *lost)?;
            restore(&mut held, found.clone(), self.conflict());
        }
        Some(held)
    }
}

impl Node {
    /// Begins to audit the span of a partition behind `after`. Waits for the disk.
    ///
    /// # Errors
    /// [`Failure::NoReplica`] unless this node is one of several that are all whole; [`Failure::Destination`].
    pub fn audit(
        &self,
        now: UnixMillis,
        partition: PartitionId,
        after: Option<KeyAt>,
    ) -> Result<AuditStep, Failure> {
        let view = self.view().ok_or(Failure::NoReplica)?;
        let replicas = view.replicas(partition);
        let all = replicas.nodes();
        let are_whole = all.len() > 1 && replicas.readers().as_slice().len() == all.len();
        let me = all.iter().position(|&node| node == self.identity().node);
        let me = me.filter(|_| are_whole).ok_or(Failure::NoReplica)?;
        let mut span = Span {
            after,
            up_to: None,
            salt: self.shared.random.next_u64(),
            now,
        };
        let tree = Tree::read(&self.shared, partition, &span).map_err(failed_here)?;
        span.up_to.clone_from(&tree.cut);
        let auditor = Box::new(Auditor {
            partition,
            epoch: replicas.epoch(),
            others: [&all[me + 1..], &all[..me]].concat(),
            span,
            found: Audited {
                len: tree.len,
                ..Audited::default()
            },
            tree,
            suspects: BTreeSet::new(),
            put_off: BTreeSet::new(),
            cases: Vec::new(),
            told: self.shared.store.told(partition),
            awaits: Awaits::Leaves,
        });
        Ok(auditor.ask_root())
    }
}

impl Auditor {
    /// Goes on with the answer, on the node that began it. Waits for the disk.
    ///
    /// # Errors
    /// [`Failure`]. What was mended stays; begin the span again.
    pub fn hear(
        mut self: Box<Self>,
        node: &Node,
        now: UnixMillis,
        testimony: Testimony,
    ) -> Result<AuditStep, Failure> {
        let node = &*node.shared;
        match (self.awaits, testimony.says) {
            (_, Says::Not { why }) => return Err(why),
            (Awaits::Leaves, Says::Same {}) => {}
            (Awaits::Leaves, Says::Shorter { up_to }) if self.is_inside(&up_to) => {
                self.tree.end_at(&up_to);
                self.span.up_to = Some(up_to);
                return Ok(self.ask_root());
            }
            (Awaits::Leaves, Says::Leaves { hashes }) => return Ok(self.ask_leaves(&hashes)),
            (Awaits::Differences, Says::Differences { keys, unknown }) => {
                let unknown = BTreeSet::from_iter(unknown);
                let own = self
                    .tree
                    .keys()
                    .iter()
                    .filter(|key| unknown.contains(&key.hash));
                self.suspects = own.map(|key| key.place.clone()).chain(keys).collect();
            }
            (Awaits::Outlines(of), Says::Objects { objects })
                if objects.len() == self.cases.len() =>
            {
                for (case, object) in self.cases.iter_mut().zip(objects) {
                    case.others.push(decode(object)?);
                }
                if of + 1 < self.others.len() {
                    return Ok(self.ask_outlines(of + 1));
                }
                self.judge(now);
            }
            (Awaits::Objects(_), Says::Objects { objects })
                if (1..=self.cases.len()).contains(&objects.len()) =>
            {
                self.mend(node, objects)?;
            }
            _ => return Err(Failure::Malformed),
        }
        self.go_on(node)
    }

    fn is_inside(&self, place: &KeyAt) -> bool {
        let Span { after, up_to, .. } = &self.span;
        after.as_ref() < Some(place) && up_to.as_ref().is_none_or(|end| place < end)
    }

    /// Fetches what was lost, looks at more keys, or is done.
    fn go_on(mut self: Box<Self>, node: &Shared) -> Result<AuditStep, Failure> {
        if let Some(source) = self.cases.first().and_then(Case::source) {
            let its = self
                .cases
                .iter()
                .filter(|case| case.source() == Some(source));
            let keys = its.map(|case| case.place.clone()).collect();
            return Ok(self.ask(Awaits::Objects(source), About::Objects { keys }));
        }
        if self.suspects.is_empty() {
            self.found.up_to = self.span.up_to;
            return Ok(AuditStep::Done(self.found));
        }
        self.open_cases(node).map_err(failed_here)?;
        match self.told.stint.epoch == self.epoch {
            true => Ok(self.ask_outlines(0)),
            false => Err(Failure::Void),
        }
    }

    /// ORDER: audit-2. The clock, then all that it covers becomes visible, then the keys; and then others are asked.
    fn open_cases(&mut self, node: &Shared) -> Result<(), NodeError> {
        let Shared { store, catalog, .. } = node;
        let (told, ticket) = store.say(self.partition)?;
        store.db().finish(ticket)?;
        self.told = told;
        while self.cases.len() < KEYS_AT_ONCE
            && let Some(place) = self.suspects.pop_first()
        {
            // Its namespace may be dropped by now; and nobody vouches for what another node names.
            if let Ok(namespace) = catalog.find_id(place.namespace)
                && check_key(&place.key).is_ok()
                && store.partition(&namespace, &place.key) == self.partition
            {
                self.cases.push(Case {
                    namespace,
                    held: outline(&store.held(self.partition, &place)?),
                    place,
                    others: Vec::new(),
                    lost: Vec::new(),
                });
            }
        }
        Ok(())
    }

    /// Keeps the cases in which something is to be fetched, by their sources.
    fn judge(&mut self, now: UnixMillis) {
        let seen = self.told.known.clocks().seen();
        for case in &mut self.cases {
            let verdict = judge((&case.held, seen), &case.others, case.conflict(), now);
            case.lost = verdict.lost;
            // What is being dropped goes at one replica after the other.
            let is_disputed = verdict.is_disputed && case.namespace.check_alive().is_ok();
            self.found.disputed += u64::from(is_disputed);
            if is_disputed && self.found.disputed <= NAMED_MAX {
                tracing::error!(
                    namespace = case.namespace.name(),
                    key = %case.place.key.escape_ascii(),
                    "replicas of a key differ, and nothing says who is right: `ringwood cluster where` shows what each \
                     holds; write it again, or delete it"
                );
            }
        }
        self.cases.retain(|case| case.source().is_some());
        self.cases.sort_by_key(Case::source);
    }

    fn mend(&mut self, node: &Shared, objects: Vec<Box<[u8]>>) -> Result<(), Failure> {
        for (case, object) in self.cases.drain(..objects.len()).zip(objects) {
            self.found.len += object.len() as u64;
            let source = decode(object)?;
            let at = (self.partition, &case.place);
            let change = |held| case.mended(held, &source);
            let is_mended = node.store.mend(&case.namespace, at, &self.told, change);
            if is_mended.map_err(failed_here)? {
                self.found.mended += 1;
                node.counters.keys_mended.add(1);
            } else if self.put_off.insert(case.place.clone()) {
                self.suspects.insert(case.place);
            } else {
                return Err(Failure::Void); // so the audit stays due
            }
        }
        Ok(())
    }

    fn ask_root(self: Box<Self>) -> AuditStep {
        let (span, root, width) = (self.span.clone(), self.tree.root(), self.tree.width());
        self.ask(Awaits::Leaves, About::Root { span, root, width })
    }

    fn ask_leaves(self: Box<Self>, theirs: &[u32]) -> AuditStep {
        let width = self.tree.width();
        let ours = self.tree.leaves(width);
        let differs = |&leaf: &u16| ours.get(usize::from(leaf)) != theirs.get(usize::from(leaf));
        let leaves: Vec<u16> = (0..width).filter(differs).collect();
        let keys = self.tree.keys_of(width, &leaves);
        let about = About::Leaves {
            span: self.span.clone(),
            width,
            leaves,
            hashes: keys.iter().map(|key| key.hash).collect(),
        };
        self.ask(Awaits::Differences, about)
    }

    fn ask_outlines(self: Box<Self>, of: usize) -> AuditStep {
        let keys = self.cases.iter().map(|case| case.place.clone()).collect();
        self.ask(Awaits::Outlines(of), About::Outlines { keys })
    }

    fn ask(mut self: Box<Self>, awaits: Awaits, about: About) -> AuditStep {
        self.awaits = awaits;
        let to = match awaits {
            Awaits::Leaves | Awaits::Differences => self.others[0],
            Awaits::Outlines(of) | Awaits::Objects(of) => self.others[of],
        };
        let inquiry = Inquiry {
            partition: self.partition,
            epoch: self.epoch,
            about,
        };
        AuditStep::Ask(to, inquiry, self)
    }
}

fn decode(object: Box<[u8]>) -> Result<Object, Failure> {
    Object::decode(&Bytes::from(object), None).map_err(|_| Failure::Malformed)
}

fn failed_here(error: NodeError) -> Failure {
    tracing::warn!(%error, "cannot audit what this node holds");
    Failure::Destination
}
