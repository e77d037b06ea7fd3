//! Raises the stores and clusters of releases before 0.19.0 to the *floor*: peer protocol 17 and node format 14.
//!
//! The rest of the program assumes the floor, so it tests for no earlier feature. Formats have only gained
//! tags and trailing fields, and their readers are kept. An upgrade therefore rewrites no data. It raises
//! only the markers that keep earlier releases out. `steps` lists these changes in order.
//!
//! A standalone node takes its steps when it opens its store. A cluster is upgraded with all nodes stopped:
//!
//! 1. A member reads its store without changing it (`inspect`). If the store is below the floor and a peer
//!    runs an earlier release, the member does not start.
//! 2. The member accepts only peers of this release, and serves no data.
//! 3. The metadata group replays its log by the old rules, and elects a leader.
//! 4. The leader commits the steps of the cluster (`cluster::feature_gate`).
//! 5. Each member applies them, raises its node format, and serves.
//!
//! `hold` is the upgrade hold of a standalone node, which keeps it at the formats of the previous release.
//!
//! # Invariants
//! - `upgrade-1`: no node serves by a topology whose protocol is below the floor.
//! - `upgrade-2`: the raise to the floor needs only a majority of the voters. A member that is down cannot
//!   serve with an earlier release afterwards, because it must register its boot with that majority.
//! - `upgrade-3`: a member's node format reaches the floor only after its cluster has. Until then, the
//!   earlier release can open its store.

mod hold;
mod inspect;
mod steps;

pub(crate) use hold::UpgradeHold;
pub use inspect::peers_of_old_member;
pub(crate) use steps::next_cluster_step;
