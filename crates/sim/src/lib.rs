//! Deterministic simulation of a whole cluster in one thread.
//!
//! Real nodes run on simulated networks, disks and clocks. The simulator reads no real clock,
//! starts no thread and draws all randomness from one seed, so a failing seed fails the same way
//! every time.
//!
//! A [`Mix`] is drawn from the seed and sets the workload and the fault rates. A [`World`] holds
//! the nodes, the clients and the messages in flight, and advances time from event to event. It
//! forms a cluster, injects faults, stops them, and then requires the cluster to recover.
//!
//! - `history` records client requests and responses.
//! - `checks` verifies the history of last-write-wins keys, and `kept` that of multi-value keys.
//! - `lifetimes` determines when a value may, and when it must, have expired.
//! - `promises` determines which writes a read at each consistency level must observe.
//! - `layout` checks the topologies that the metadata group commits.
//!
//! [`Mix::with_backups`] adds backups, prunes and restores to a run. Their checks use a standalone
//! node, which is outside the simulation and has its own threads.
//!
//! [`Mix::with_strong`] replaces the clients by those of a strong namespace. `strong` contains these
//! clients and their checks. [`Mix::with_partial_faults`] also limits how long they may wait.
//!
//! [`Mix::with_large_values`] replaces them by clients that upload and read large values.
//! [`Mix::with_feed`] adds consumers that copy the eventual namespaces from their changes.
//! [`Mix::with_regions`] spreads the nodes over two regions, with a slow link that is often cut.
//!
//! [`bootstrap`] is a separate, smaller simulation of the election that founds a cluster.
//! [`scheduling`] simulates the schedulers of nodes under load.

#[cfg(feature = "plant")]
mod aim;
pub mod bootstrap;
mod checks;
mod client;
mod history;
mod interpreter;
mod kept;
mod layout;
mod lifetimes;
mod member;
mod mix;
#[cfg(feature = "plant")]
pub mod plant;
mod promises;
mod queue;
mod report;
pub mod scheduling;
mod strong;
mod world;

pub use checks::Violation;
pub use mix::PointsMix;
pub use mix::{
    Aim, DamageMix, LeaderFault, MergeMix, Mix, PartialFault, PastMix, ProgressMix, RegionLoss,
    RegionMix, SealFault, SplitMix, StrongMix, SwitchMix,
};
pub use queue::SECOND;
pub use report::Report;
pub use strong::Counts as StrongCounts;
pub use world::{Story, World};

// Simulations allocate heavily, and the system allocator is slower.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Runs the simulation for one seed.
///
/// # Errors
/// Returns the first invariant violation found.
pub fn run(seed: u64) -> Result<Report, Violation> {
    World::new(Mix::draw(seed)).live()
}
