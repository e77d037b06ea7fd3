//! Quorum read and write tests: seeded simulations, scripted scenarios and exhaustive searches.
//!
//! `world` simulates a set of replicas. `driver` steps a single coordinator.

mod driver;
mod exhaustive_reads;
mod exhaustive_writes;
mod final_versions;
#[cfg(feature = "plant")]
mod injected_bugs;
mod read_scripts;
mod regions;
mod simulation;
mod world;
mod write_scripts;
