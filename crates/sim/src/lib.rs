//! Whole clusters in one thread: real nodes on simulated networks, disks and clocks, all from one seed.
//!
//! How to read it: a [`Mix`] is drawn from a seed and says how bad the world is. A [`World`] holds the
//! members, the messages under way and the clients, and lets time pass from event to event: first with
//! faults, then without, and then everything must be well again. `history` remembers what clients asked and
//! were told, and `checks` says what of it must not be; `kept` does both for keys where concurrent writes stay, and
//! `lifetimes` knows when a value may, and must, have expired, and `promises` what a level must find. `layout` says what the
//! metadata group must not decide.
//!
//! Nothing here reads a clock, draws from anywhere but the seed, or starts a thread: a seed that fails,
//! fails again.

#[cfg(feature = "plant")]
mod aim;
mod checks;
mod client;
mod history;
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
mod world;

pub use checks::Violation;
pub use mix::{Aim, Mix};
pub use queue::SECOND;
pub use report::Report;
pub use world::{Story, World};

/// Lives through a seed.
///
/// # Errors
/// What must not be.
pub fn run(seed: u64) -> Result<Report, Violation> {
    World::new(Mix::draw(seed)).live()
}
