//! The bootstrap election: empty nodes with the same seed addresses choose one of themselves to
//! found a cluster.
//!
//! Counting the nodes in sight is not enough, because two groups may each see enough nodes, and a
//! node may crash at any moment. The nodes therefore hold an election with durable votes. Each node
//! polls its seeds in rounds, and both sides of a poll learn each other's [`Status`].
//!
//! 1. A node that sees a quorum and no candidate becomes a candidate, by voting for itself.
//! 2. A node that has not voted votes for the candidate with the lowest id.
//! 3. A candidate that sees a candidate with a lower id withdraws, by raising its attempt number.
//!    Only this releases the votes that were cast for it.
//! 4. A candidate with the votes of a quorum founds the cluster, with its voters as the members.
//! 5. A node that reaches a member of a cluster joins that cluster, and never votes again.
//!
//! A *quorum* is a set of at least the expected number of nodes that also covers a majority of the
//! seeds. Any two quorums share a node if the seeds resolve to the same nodes everywhere, or if
//! there are fewer than twice the expected number of nodes. Decision 68 has the reasons and limits.
//! Only nodes that agree on the expected number and on the number of partitions count each other.
//!
//! A *first node* has no seeds, so it cannot tell its first start from a start after the loss of its
//! disk. It waits for evidence. A call from a member shows that a cluster exists. An empty node that
//! keeps asking to join shows that none does, and the first node then founds one (decision 239).
//!
//! # Invariants
//! - `bootstrap-1`: a disk's vote counts towards at most one cluster. A second cluster is therefore
//!   founded only if every node that the two quorums share has lost its disk in between.
//! - `bootstrap-2`: a node that has reached a member of a cluster neither votes nor founds.
//! - `bootstrap-3`: a node reports only a record that is durable.
//! - `bootstrap-4`: a first node founds a cluster only after another empty node has asked to join
//!   for the listening time, during which no member has called.

mod election;
#[cfg(feature = "plant")]
pub mod injected_bugs;
#[cfg(not(feature = "plant"))]
mod injected_bugs;
mod record;

pub use election::{Answer, Election, Seed, Wait};
pub use record::{PartitionsRequest, Phase, Record, Status};
