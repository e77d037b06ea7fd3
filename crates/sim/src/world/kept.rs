//! Client requests for multi-value keys: siblings, counters and set elements.
//!
//! These go through `Node::execute`, like real client requests.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use ringwood_node::{
    ClusterInput, Consistency, Execution, KeyReply, Node, NodeError, Outcome, Policy, Put,
    QuorumFailure, Reply, Request,
};
use ringwood_protocol::quorum::{Level, write};
use ringwood_types::Incarnation;

use super::{Drive, World};
use crate::client::with_rests;
use crate::history::{FIRST_KEPT, Kept, Kind, Known, OpId, Shown, Told};

/// The name of the multi-value namespace.
pub(super) const NAMESPACE: &str = "kept";

impl World {
    /// Proposes the creation of the multi-value namespace.
    pub(super) fn make_kept(&mut self) {
        let policy = Policy {
            conflicts: self.mix.kept,
            sloppy: self.mix.sloppy,
            ..Policy::default()
        };
        let up = self.members[0]
            .up
            .as_ref()
            .expect("it has founded the cluster");
        let command = up.cluster.create_namespace(NAMESPACE, &policy);
        let until = self.time().after(Duration::from_secs(10));
        let propose = ClusterInput::Propose {
            tag: 0,
            command: command.expect("there is no such namespace"),
            until,
        };
        self.tell_cluster(0, propose);
    }

    /// Draws a client's next request for a multi-value key.
    pub(super) fn draw_kept(&mut self, client: usize) -> (u64, Kind, Kept) {
        let counts = self.mix.kept.counts();
        let kind = match (counts, self.random.below(10)) {
            (true, 0..=5) => Kind::Count,
            (false, 0..=3) => Kind::Put,
            (false, 4..=5) => Kind::Delete,
            _ => Kind::Get,
        };
        let next = self.history.next();
        // During the fault phase, a client usually retries an increment whose outcome is unknown.
        if let Some(open) = self.uncertain[client].take_if(|_| kind == Kind::Count)
            && let kept = &self.history.kept[&open]
            && (kept.actor.is_some() || self.mix.replicas_stay())
            && self.promises.well.is_none()
            && self.random.chance(0.8)
        {
            let again = Kept {
                shown: None,
                ..kept.clone()
            };
            return (self.history.op(open).key, kind, again);
        }
        let key = FIRST_KEPT + self.random.below(self.mix.keys);
        let kind = with_rests(&self.mix, self.now, key, kind);
        let says = match kind {
            // Adding a set element takes no context.
            Kind::Put => !self.mix.kept.has_sets(),
            kind => kind == Kind::Delete,
        };
        let says = says && self.random.chance(0.8);
        let known = self.known.get(&(client, key)).filter(|_| says);
        let by = self.random.below(9).cast_signed() - 4;
        let kept = Kept {
            read: known.cloned(),
            by,
            first: next,
            actor: self
                .actor(key)
                .filter(|_| counts && !self.mix.replicas_stay()),
            shown: None,
        };
        (key, kind, kept)
    }

    /// Asks a random node which incarnation applies the increments of a key.
    fn actor(&self, key: u64) -> Option<Incarnation> {
        let node = self.random.pick(&self.members).serving()?;
        node.placement()
            .actor(&*node.namespace(NAMESPACE).ok()?, &name(key))
    }

    pub(super) fn coordinate_kept(&self, node: &Node, id: OpId) -> Result<Drive, Told> {
        let (op, kept) = (self.history.op(id), &self.history.kept[&id]);
        let namespace = node.namespace(NAMESPACE).map_err(|error| told(&error))?;
        let key = name(op.key);
        let context = kept.read.as_ref().map(|known| known.token.clone());
        let durability = None;
        let request = match op.kind {
            Kind::Put => Request::Put {
                namespace,
                put: Put {
                    context,
                    ..self.put(id, key)
                },
                durability,
            },
            Kind::Delete => Request::Delete {
                namespace,
                key,
                context,
                durability,
            },
            Kind::Count => Request::Increment {
                namespace,
                key,
                by: kept.by,
                #[cfg(not(feature = "plant"))]
                actor: kept.actor,
                #[cfg(feature = "plant")]
                actor: self.planted_actor(kept.actor),
                id: Some(Bytes::copy_from_slice(&kept.first.0.to_le_bytes())),
                durability,
            },
            Kind::Get | Kind::Scan => Request::Get { namespace, key },
        };
        self.step(node, id, request)
    }

    /// Submits a request to a node in the same way as the server does.
    pub(super) fn step(&self, node: &Node, id: OpId, request: Request) -> Result<Drive, Told> {
        let terms = self.history.op(id).terms;
        let level = terms.level;
        #[cfg(feature = "plant")]
        let level = self.planted_level(level);
        let consistency = Consistency {
            read: level,
            write: level,
            sloppy: terms.sloppy.then_some(true),
        };
        match node.execute(node.now(), consistency, request) {
            Execution::ReplicatedKey(step) => Ok(Drive::Key(step)),
            Execution::ReplicatedBatch(step) => Ok(Drive::Batch(step)),
            Execution::Reply(Err(error)) => Err(told(&error)),
            step => unreachable!("there is one way for these keys, and not {step:?}"),
        }
    }

    /// Records the response for a multi-value key and updates the client's causal context.
    pub(super) fn answered_kept(&mut self, id: OpId, reply: Result<Reply, NodeError>) -> Told {
        let reply = match reply {
            Ok(Reply::Key(reply)) => reply,
            Ok(reply) => unreachable!("it was about one key: {reply:?}"),
            Err(error) => return told(&error),
        };
        let (key, kind) = (self.history.op(id).key, self.history.op(id).kind);
        let counts = self.mix.kept.counts();
        let written = |value: &[u8]| OpId(u64::from_le_bytes(value.try_into().expect("a number")));
        let (context, entries) = match &reply {
            KeyReply::Entry(entry) => (Some(entry.context()), std::slice::from_ref(entry)),
            KeyReply::Siblings(entries) => (Some(entries[0].context()), &entries[..]),
            KeyReply::Missing { context, .. } => (context.clone(), &[][..]),
            KeyReply::Stored { context, .. } | KeyReply::Deleted { context, .. } => {
                (Some(context.clone()), &[][..])
            }
        };
        let mut shown: BTreeSet<OpId> = BTreeSet::new();
        if counts {
            let text = entries.first().map_or(&b"0"[..], |entry| entry.value());
            let Ok(sum) = String::from_utf8_lossy(text).parse() else {
                let what = format!("a counter returned {text:?}, which is not a number");
                self.broken.get_or_insert((18, what));
                return Told::Nothing;
            };
            self.history.kept_mut(id).shown = Some(Shown::Sum(sum));
        } else if kind == Kind::Get {
            shown = entries.iter().map(|entry| written(entry.value())).collect();
            self.history.kept_mut(id).shown = Some(Shown::Writes(shown.clone()));
        } else {
            shown.insert(id);
        }
        let client = self.waiting.iter().position(|one| *one == Some(id));
        if let (Some(client), Some(context)) = (client, context.filter(|_| !counts)) {
            let read = self.history.kept[&id].read.as_ref();
            // A read at `all` may return a version that is in only one of the regions.
            let is_anywhere =
                self.promises.has_regions && self.history.op(id).terms.level == Level::All;
            let region = self.region_of_request(id).filter(|_| !is_anywhere);
            let known = Known {
                region: region.filter(|_| read.is_none_or(|read| read.region == region)),
                is_strict: self.history.op(id).is_strict()
                    && read.is_none_or(|read| read.is_strict),
                token: context.as_str().to_owned(),
                writes: self.history.known(&shown),
            };
            self.known.insert((client, key), known);
        }
        match (kind, reply) {
            (Kind::Get, _) => Told::Shown,
            (_, KeyReply::Stored { version, .. } | KeyReply::Deleted { version, .. }) => {
                Told::Applied(version)
            }
            (_, KeyReply::Entry(entry)) => Told::Applied(entry.version()),
            (_, reply) => unreachable!("no answer to a write: {reply:?}"),
        }
    }
}

/// Returns the name of a multi-value key. It always contains the zero byte that separates a set
/// from its element.
pub(super) fn name(key: u64) -> Bytes {
    Bytes::from(format!("kept-{key}\0element"))
}

pub(super) fn told(error: &NodeError) -> Told {
    let contended = QuorumFailure::Write(write::WriteFailure::Contended);
    match error.outcome() {
        Outcome::NotApplied => Told::NotApplied,
        _ if matches!(error, NodeError::Replicas(error) if error.why == contended) => {
            Told::Contended
        }
        Outcome::Applied | Outcome::Unknown => Told::Unknown,
    }
}
