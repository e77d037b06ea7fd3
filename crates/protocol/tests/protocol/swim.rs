//! Failure detector tests: seeded simulations, scripted scenarios and scale measurements.
//!
//! `world` is the harness.

#[cfg(feature = "plant")]
mod injected_bugs;
mod scale;
mod scripts;
mod simulation;
mod world;
