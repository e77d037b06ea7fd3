//! Client requests for multi-value keys: siblings, counters and set elements.
//!
//! These go through `Node::execute`, like real client requests.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use ringwood_env::UnixMillis;
use ringwood_node::{
    ClusterInput, Entry, KeyReply, Node, NodeError, PageEntry, Policy, Put, Reply, Request, Scan,
};
use ringwood_protocol::quorum::Level;
use ringwood_types::{ContextToken, Incarnation, Version};

use super::expiring::build_put;
use super::submit::{submit, told};
use super::{Eventual, Prepared, record_applied};
use crate::client::with_rests;
use crate::history::{FIRST_KEPT, Kept, Kind, Known, OpId, Shown, Told};
use crate::member::wall;
use crate::mix::DamageMix;
use crate::queue::MILLI;
use crate::world::control::ControlPlane;
#[cfg(feature = "plant")]
use crate::world::planted;
use crate::world::state::Sim;

/// The name of the multi-value namespace.
pub(crate) const NAMESPACE: &str = "kept";

impl Eventual {
    /// Draws a client's next request for a multi-value key.
    pub(super) fn draw_multi_value(&mut self, sim: &Sim, client: usize) -> (u64, Kind, Kept) {
        let counts = sim.mix.kept.counts();
        let kind = match (counts, sim.random.below(10)) {
            (true, 0..=5) => Kind::Count,
            (false, 0..=3) => Kind::Put,
            (false, 4..=5) => Kind::Delete,
            _ => Kind::Get,
        };
        let kind = match kind {
            // All counters must have expired when the replicas are compared.
            Kind::Count if sim.mix.expiring_counters && sim.healing => Kind::Get,
            Kind::Count if sim.mix.expiring_counters && sim.random.chance(0.04) => {
                *sim.random.pick(&[Kind::Delete, Kind::Put])
            }
            kind => kind,
        };
        let next = sim.history.next();
        // During the fault phase, a client usually retries an increment whose outcome is unknown.
        if let Some(open) = self.uncertain[client].take_if(|_| kind == Kind::Count)
            && let kept = &sim.history.kept[&open]
            && (kept.actor.is_some() || sim.mix.replicas_stay())
            && !sim.mix.ownerless_siblings
            && sim.promises.well.is_none()
            && sim.random.chance(0.8)
        {
            let again = Kept {
                shown: None,
                ..kept.clone()
            };
            return (sim.history.op(open).key, kind, again);
        }
        let key = FIRST_KEPT + sim.random.below(sim.mix.keys);
        let kind = with_rests(&sim.mix, sim.now, key, kind);
        let has_context = match kind {
            // Adding a set element takes no context.
            Kind::Put => !sim.mix.kept.has_sets(),
            kind => kind == Kind::Delete,
        };
        let has_context = has_context && sim.random.chance(0.8);
        let known = self.contexts.get(&(client, key)).filter(|_| has_context);
        let by = sim.random.below(9).cast_signed() - 4;
        let names_actor = counts && !sim.mix.replicas_stay() && !sim.mix.ownerless_siblings;
        let kept = Kept {
            read: known.cloned(),
            by: if sim.mix.expiring_counters { 1 } else { by },
            first: next,
            actor: counter_actor(sim, key).filter(|_| names_actor),
            shown: None,
        };
        (key, kind, kept)
    }

    /// Records the response for a multi-value key and updates the client's causal context.
    pub(super) fn record_multi_value_reply(
        &mut self,
        sim: &mut Sim,
        id: OpId,
        reply: Result<Reply, NodeError>,
    ) -> Told {
        let reply = match reply {
            Ok(reply) => reply,
            Err(error) => return told(&error),
        };
        let (key, kind) = (sim.history.op(id).key, sim.history.op(id).kind);
        let counts = sim.mix.kept.counts();
        let written = |value: &[u8]| OpId(u64::from_le_bytes(value.try_into().expect("a number")));
        let (context, entries) = contents(&reply);
        let mut shown: BTreeSet<OpId> = BTreeSet::new();
        if counts && let Some(deadline) = reported_deadline(&reply) {
            let end = deadline.saturating_sub(wall(0)) * MILLI;
            sim.lifetimes.windows.insert(id, end);
        }
        if let Reply::Key(
            KeyReply::Stored {
                version, answered, ..
            }
            | KeyReply::Deleted {
                version, answered, ..
            },
        ) = &reply
            && answered.counts().0 == 0
        {
            sim.history.terms_mut(id).sloppy = true;
            record_applied(sim, id, *version, answered.hints());
            shown.insert(id);
        } else if counts && matches!(kind, Kind::Count | Kind::Get) {
            let text = entries.first().map_or(&b"0"[..], |entry| entry.value());
            let Ok(sum) = String::from_utf8_lossy(text).parse() else {
                let what = format!("a counter returned {text:?}, which is not a number");
                sim.violate(18, what);
                return Told::Nothing;
            };
            sim.history.kept_mut(id).shown = Some(Shown::Sum(sum));
        } else if kind == Kind::Get {
            shown = entries.iter().map(|entry| written(entry.value())).collect();
            sim.history.kept_mut(id).shown = Some(Shown::Writes(shown.clone()));
            sim.history.terms_mut(id).monotonic = sim.history.op(id).is_strict();
            if sim.mix.ownerless && sim.history.op(id).terms.level == Level::Quorum {
                for entry in entries {
                    self.check_applied_once(sim, written(entry.value()), entry.version(), &shown);
                }
            }
        } else {
            shown.insert(id);
        }
        // Damage on several nodes can destroy the origin's copy together with its hints. The write
        // counts as strict again at the end of the faults, if no hint was lost in its time.
        if sim.mix.damage.is_some_and(DamageMix::spreads)
            && counts_hints(&reply)
            && !sim.history.op(id).terms.sloppy
        {
            sim.promises.hinted.push(id);
            sim.history.terms_mut(id).sloppy = true;
        }
        let client = self.waiting.iter().position(|one| *one == Some(id));
        if let (Some(client), Some(context)) = (client, context.filter(|_| !counts)) {
            let read = sim.history.kept[&id].read.as_ref();
            let region = self.quorums.region_of_request(sim, id);
            let known = Known {
                region: region.filter(|_| read.is_none_or(|read| read.region == region)),
                is_strict: sim.history.op(id).is_strict() && read.is_none_or(|read| read.is_strict),
                token: context.as_str().to_owned(),
                writes: sim.history.known(&shown),
            };
            self.contexts.insert((client, key), known);
        }
        match (kind, reply) {
            (Kind::Get, _) => Told::Shown,
            (
                _,
                Reply::Key(KeyReply::Stored { version, .. } | KeyReply::Deleted { version, .. }),
            ) => Told::Applied(version),
            (_, Reply::Key(KeyReply::Entry(entry))) => Told::Applied(entry.version()),
            // The counter has been deleted or has expired since the increment, whose version is gone.
            (Kind::Count, Reply::Key(KeyReply::Missing { .. })) if sim.mix.expiring_counters => {
                Told::Unknown
            }
            (_, reply) => unreachable!("no answer to a write: {reply:?}"),
        }
    }

    /// Invariant 29: a write has one version, and never appears beside a write that supersedes it.
    ///
    /// The history of a sloppy namespace is checked only after the faults, when later writes have
    /// hidden most such errors.
    fn check_applied_once(
        &mut self,
        sim: &Sim,
        write: OpId,
        version: Version,
        shown: &BTreeSet<OpId>,
    ) {
        let first = *self.shown_versions.entry(write).or_insert(version);
        // A lost region may take the first version with it.
        if first != version && !sim.promises.has_regions {
            sim.violate(
                29,
                format!("{write:?} was applied as {first} and as {version}"),
            );
        }
        let known = sim.history.kept[&write].read.as_ref();
        if let Some(earlier) = known.and_then(|known| known.writes.intersection(shown).next()) {
            sim.violate(
                29,
                format!("{earlier:?} survives beside its successor {write:?}"),
            );
        }
    }
}

/// Returns the causal context and the values in the response for one key.
fn contents(reply: &Reply) -> (Option<ContextToken>, Vec<&Entry>) {
    match reply {
        Reply::Key(KeyReply::Entry(entry)) => (Some(entry.context()), vec![entry]),
        Reply::Key(KeyReply::Siblings(all)) => (Some(all[0].context()), all.iter().collect()),
        Reply::Key(KeyReply::Missing { context, .. }) => (context.clone(), Vec::new()),
        Reply::Key(KeyReply::Stored { context, .. } | KeyReply::Deleted { context, .. }) => {
            (Some(context.clone()), Vec::new())
        }
        Reply::Page(set) => {
            let values = set.entries.iter().flat_map(PageEntry::values);
            (set.context.clone(), values.collect())
        }
        other => unreachable!("the request was for one key: {other:?}"),
    }
}

/// Returns the expiry time in the response to an increment or a put that replicas have stored.
fn reported_deadline(reply: &Reply) -> Option<UnixMillis> {
    match reply {
        Reply::Key(KeyReply::Entry(entry)) => entry.deadline(),
        Reply::Key(KeyReply::Stored {
            deadline, answered, ..
        }) => deadline.filter(|_| answered.counts().0 > 0),
        _ => None,
    }
}

/// Proposes the creation of the multi-value namespace.
pub(crate) fn create_multi_value_namespace(sim: &mut Sim, control: &mut ControlPlane) {
    let policy = Policy {
        conflicts: sim.mix.kept,
        sloppy: sim.mix.sloppy,
        ..Policy::default()
    };
    let up = sim.nodes[0]
        .up
        .as_ref()
        .expect("it has founded the cluster");
    let command = up.cluster.commands().create_namespace(NAMESPACE, &policy);
    let until = sim.time().after(Duration::from_secs(10));
    let propose = ClusterInput::Propose {
        tag: 0,
        command: command.expect("there is no such namespace"),
        until,
    };
    control.input(sim, 0, propose);
}

/// Asks a random node which incarnation applies the increments of a key.
fn counter_actor(sim: &Sim, key: u64) -> Option<Incarnation> {
    let node = sim.random.pick(&sim.nodes).serving()?;
    node.placement()
        .actor(&*node.namespace(NAMESPACE).ok()?, &name(key))
}

pub(super) fn prepare_multi_value(sim: &Sim, node: &Node, id: OpId) -> Result<Prepared, Told> {
    let (op, kept) = (sim.history.op(id), &sim.history.kept[&id]);
    let namespace = node.namespace(NAMESPACE).map_err(|error| told(&error))?;
    let key = name(op.key);
    let context = kept.read.as_ref().map(|known| known.token.clone());
    let durability = None;
    let request = match op.kind {
        Kind::Put if sim.mix.kept.counts() => Request::Put {
            namespace,
            put: Put {
                value: Bytes::from_static(b"1"),
                ..build_put(sim, id, key)
            },
            durability,
        },
        Kind::Put => Request::Put {
            namespace,
            put: Put {
                context,
                ..build_put(sim, id, key)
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
            ttl: build_put(sim, id, Bytes::new()).ttl,
            #[cfg(not(feature = "plant"))]
            actor: kept.actor,
            #[cfg(feature = "plant")]
            actor: planted::alter_actor(sim, kept.actor),
            // An increment with an id never becomes an intent.
            id: (!sim.mix.ownerless_siblings)
                .then(|| Bytes::copy_from_slice(&kept.first.0.to_le_bytes())),
            durability,
        },
        // The server reads a set with a scan. The final reads are gets, which repair all replicas.
        Kind::Get if sim.mix.kept.has_sets() && !sim.finishing => {
            let scan = Scan {
                prefix: Some(key),
                limit: 2,
                ..Scan::default()
            };
            Request::Scan { namespace, scan }
        }
        Kind::Get | Kind::Scan => Request::Get { namespace, key },
    };
    submit(sim, node, id, request)
}

/// Returns the name of a multi-value key. It always contains the zero byte that separates a set
/// from its element.
pub(crate) fn name(key: u64) -> Bytes {
    Bytes::from(format!("kept-{key}\0element"))
}

/// Returns whether a write needed hints for its quorum.
fn counts_hints(reply: &Reply) -> bool {
    matches!(reply, Reply::Key(KeyReply::Stored { answered, .. } | KeyReply::Deleted { answered, .. }) if answered.hints() > 0)
}
