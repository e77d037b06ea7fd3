//! Hands over what is kept for replicas, and takes what others have kept for this one.
//!
//! [`Node::hand_over`] reads a page of hints, [`Node::take_over`] stores it at the replica, and
//! [`Node::handed_over`] lets go of what that has. Either side may stop at any time: what is handed over twice is
//! known. An empty page says that hints were dropped: the replica gets what it lacks from others.
//!
//! # Invariants
//! - `handoff-node-1` (14, 15): hints go to whoever is a replica now. Where their node is none any more, all that are get
//!   them.
//! - `handoff-node-2`: what a replica refuses that knows as much of the cluster as this node is refused for good, if its
//!   store takes writes at all.
//!
//! # Format
//! ```text
//! HandOver    epoch varint | partition u16 | PeerRequest …: count u32, bytes …
//! HandedOver  flag, [whether it has each, of the first so many: count u32, flags] | DiskMark
//! ```

use ringwood_env::UnixMillis;
use ringwood_lsm::{ReadTier, Ticket};
use ringwood_protocol::coordinator::Failure;
use ringwood_protocol::handoff::{Handed, Pile};
use ringwood_types::{Epoch, NodeId, PartitionId};
use ringwood_wire::{Encoded, Kind, Question, encoded_fields};

use crate::error::NodeError;
use crate::eventual::replica::{PeerReply, PeerRequest, Serving};
use crate::identity::watermark::DiskMark;
use crate::node::Node;
use crate::storage::hint_store::{Hint, HintsWaiting};

/// Hints for a replica, the oldest first; none: some were dropped.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HandOver {
    /// What their holder has applied of the topology.
    pub epoch: Epoch,
    /// Where their keys are.
    pub partition: PartitionId,
    /// What coordinators have asked, each a [`PeerRequest`].
    pub hints: Vec<Box<[u8]>>,
}

/// What a replica has done with them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HandedOver {
    /// Of the first so many: whether it has it, durably, or never will. `None`: it takes nothing now.
    pub taken: Option<Vec<bool>>,
    /// How far its disk has come.
    pub mark: DiskMark,
}

encoded_fields!(HandOver {
    epoch,
    partition,
    hints
});
encoded_fields!(HandedOver { taken, mark });

impl HandedOver {
    /// Whether the replica lacks something for good, unless repair brings that: hints were dropped before `asked`, or it
    /// has refused some. `None`: it takes nothing now.
    #[must_use]
    pub fn is_gap(&self, asked: &HandOver) -> Option<bool> {
        let taken = self.taken.as_ref()?;
        Some(asked.hints.is_empty() || taken.contains(&false))
    }
}

impl Question for HandOver {
    type Answer = HandedOver;
    const KIND: Kind = Kind::HandOver;
    const ANSWER: Kind = Kind::HandedOver;
}

/// A page of a pile that is being handed over.
#[derive(Clone, Debug)]
pub struct HandingOver {
    pile: Pile,
    hints: Vec<Hint>,
    dropped: u64,
    epoch: Epoch,
}

impl HandingOver {
    /// Who is to take it.
    #[must_use]
    pub const fn to(&self) -> NodeId {
        self.pile.target
    }

    /// What it is asked.
    #[must_use]
    pub fn question(&self) -> HandOver {
        HandOver {
            epoch: self.epoch,
            partition: self.pile.partition,
            hints: self.hints.iter().map(|hint| hint.request.clone()).collect(),
        }
    }
}

impl Node {
    /// What this node keeps for others.
    #[must_use]
    pub fn hints_waiting(&self) -> HintsWaiting {
        self.shared.hints.waiting()
    }

    /// The next page of a pile. Waits for the disk.
    ///
    /// # Errors
    /// [`Handed`] where nobody has to be asked.
    pub fn hand_over(&self, now: UnixMillis, pile: Pile) -> Result<HandingOver, Handed> {
        let view = self.view().ok_or(Handed::NotNow)?;
        let (hints, dropped) = self.shared.hints.next(pile).map_err(not_now)?;
        if hints.is_empty() && dropped == 0 {
            return Err(Handed::All);
        }
        let handing = HandingOver {
            pile,
            hints,
            dropped,
            epoch: view.epoch(),
        };
        let replicas = view.replicas(pile.partition);
        match replicas.contains(pile.target) {
            true => Ok(handing),
            false => Err(self.turn_over(now, &handing, replicas.nodes())),
        }
    }

    /// INVARIANT handoff-node-1.
    fn turn_over(&self, now: UnixMillis, handing: &HandingOver, replicas: &[NodeId]) -> Handed {
        let hints = &self.shared.hints;
        let Pile { partition, .. } = handing.pile;
        for &target in replicas {
            let pile = Pile { target, partition };
            if handing.hints.is_empty() {
                hints.drop_for(pile);
            }
            for hint in &handing.hints {
                if let Err(error) = hints.keep(pile, &hint.request, now, || false) {
                    return not_now(error);
                }
            }
        }
        let taken = vec![true; handing.hints.len()];
        let answer = HandedOver {
            taken: Some(taken),
            mark: DiskMark::default(),
        };
        self.handed_over(handing, answer)
    }

    /// Takes note of what a replica has answered.
    pub fn handed_over(&self, handing: &HandingOver, answer: HandedOver) -> Handed {
        let hints = &self.shared.hints;
        let HandingOver { pile, dropped, .. } = *handing;
        self.shared.disk_marks.hear(answer.mark);
        let Some(taken) = answer.taken else {
            return Handed::NotNow;
        };
        let gone = match handing.hints.is_empty() {
            true => hints.told(pile, dropped),
            false => {
                let known = handing.hints.len().min(taken.len());
                let refused = taken[..known].iter().filter(|&&has_it| !has_it).count();
                hints.let_go(pile, &handing.hints[..known], refused as u64)
            }
        };
        match gone {
            Ok(0) if !handing.hints.is_empty() => Handed::NotNow,
            Ok(len) => Handed::Some(len),
            Err(error) => not_now(error),
        }
    }

    /// Stores what another node has kept for this one, in order. Waits for the disk.
    pub fn take_over(&self, now: UnixMillis, asked: &HandOver) -> HandedOver {
        let me = self.identity().node;
        let view = self.view().filter(|view| {
            // INVARIANT handoff-node-2.
            view.epoch() >= asked.epoch
                && asked.partition.index() < view.ring().partitions().get() as usize
                && view.replicas(asked.partition).contains(me)
        });
        let Some(view) = view else {
            return HandedOver::default();
        };
        let epoch = view.replicas(asked.partition).epoch();
        let stored = asked
            .hints
            .iter()
            .map(|hint| self.store_hint(now, hint, epoch));
        // All are on their way to the disk before the first is waited for.
        let stored: Vec<_> = stored.collect();
        let db = self.shared.store.db();
        let known = stored.into_iter().map(|(ticket, reply)| {
            let written = ticket.map_or(Ok(()), |ticket| db.finish(ticket).map(drop));
            match reply.once(written) {
                PeerReply::Stored(_) => Some(true),
                // INVARIANT handoff-node-2.
                PeerReply::Failed(Failure::Refused) if db.failure().is_none() => Some(false),
                _ => None,
            }
        });
        HandedOver {
            taken: Some(known.map_while(|known| known).collect()),
            mark: self.disk_mark(),
        }
    }

    /// Hints are not fenced: whoever keeps them may not know the partition's epoch, and nobody counts them.
    fn store_hint(
        &self,
        now: UnixMillis,
        hint: &[u8],
        epoch: Epoch,
    ) -> (Option<Ticket>, PeerReply) {
        let request = PeerRequest::decode(hint).ok();
        let Some(request) = request.and_then(|request| request.store_in(epoch)) else {
            return (None, PeerReply::Failed(Failure::Refused));
        };
        let mut serving = self.serve_from(now, request, ReadTier::Disk);
        loop {
            serving = match serving {
                Serving::Reply(reply) => return (None, reply),
                Serving::Persisting(ticket, reply) => return (Some(ticket), reply),
                Serving::Behind(ticket, deferred) => {
                    // Whatever has become of it, the question can be answered now.
                    let _ = self.shared.store.db().finish(ticket);
                    deferred.run(now)
                }
                Serving::Blocking(deferred) => deferred.run(now),
                Serving::Early(_) => return (None, PeerReply::Failed(Failure::Overloaded)),
            };
        }
    }
}

fn not_now(error: impl Into<NodeError>) -> Handed {
    let error = error.into();
    tracing::warn!(%error, "what is kept for other nodes cannot be handed over");
    Handed::NotNow
}
