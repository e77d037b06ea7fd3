//! Raft tests: seeded simulations, scripted scenarios and an exhaustive search.
//!
//! `world` and `small` are the harnesses. `order` holds the durability checks that both use.

mod exhaustive;
#[cfg(feature = "plant")]
mod injected_bugs;
mod order;
mod scripts;
mod simulation;
mod small;
mod world;
