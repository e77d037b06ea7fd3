//! Defects planted on purpose, which show that worlds find what they are there for.

use ringwood_node::ConflictPolicy;
use ringwood_node::plant::Plant as NodePlant;
use ringwood_protocol::coordinator::plant::Plant as CoordinatorPlant;

use crate::mix::{Aim, Mix};
use crate::queue::SECOND;

/// A defect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Plant {
    /// Replicas answer before what they answer is durable.
    AnswerBeforeSync,
    /// Scans leave a partition out.
    PartitionLeftOut,
    /// Scans take a part of what a replica has for all of it.
    BoundIgnored,
    /// The last hint of a page is dropped, and passes for handed over.
    HintDropped,
    /// Repair leaves out the keys of its first page.
    RangeSkipped,
    /// Who is to leave a partition lets go of it once it has sent its last page.
    CleanedUpEarly,
    /// What is asked for again is counted by whoever is a replica by then.
    ActorIgnored,
    /// Row 56: a version leaves its minter beside its sync, and what a crash leaves open counts as seen all the same.
    GapSeen,
    /// Row 39: whoever mints a write counts its time to live anew.
    TtlCountedAnew,
    /// A time to live is a second shorter than its client said.
    TtlShort,
    /// It is a second longer.
    TtlLong,
    /// A replica's.
    Node(NodePlant),
    /// A coordinator's.
    Coordinator(CoordinatorPlant),
}

impl Plant {
    /// The world of a seed, with much of what it takes for the defect to show. It is not planted yet.
    #[must_use]
    pub fn aimed_at(self, seed: u64) -> Mix {
        let mut mix = Mix::draw(seed);
        match self {
            Self::GapSeen => mix.aim = Some(Aim::CrashBeforeSync),
            Self::TtlCountedAnew | Self::TtlShort | Self::TtlLong => mix.ttl = 1.0,
            Self::Node(NodePlant::ExpiredDropped) => (mix.ttl, mix.compact_every) = (1.0, SECOND),
            Self::Node(NodePlant::SaidUnwritten) => mix.aim = Some(Aim::CrashAfterWord),
            Self::Node(NodePlant::AheadIgnored) => mix.leap_every = 5 * SECOND,
            Self::ActorIgnored | Self::Node(NodePlant::AnyActorCounts) => {
                (mix.kept, mix.wipe_every) = (ConflictPolicy::PnCounter, SECOND);
                mix.aim = Some(Aim::CountsRepeated);
            }
            // With times to live nodes make the coordinators, which have no defect.
            Self::Coordinator(_) => mix.ttl = 0.0,
            _ => {}
        }
        mix
    }
}
