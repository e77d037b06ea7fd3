//! Runs whose data is on the disk: the nodes flush often, have no block cache, and keep key indexes.

use ringwood_lsm::Fetch;

use super::Event;
use super::state::Sim;
use crate::queue::{MILLI, Moment, SECOND};

const TICK: Moment = 100 * MILLI;

/// Starts the ticks. With an odd seed, the first indexes are built when keys already exist.
pub(super) fn start(sim: &mut Sim) {
    sim.schedule(sim.mix.seed % 2 * 2 * SECOND, Event::CoolData);
}

/// Lets each node take a step in its key indexes, and flushes one node.
pub(super) fn tick(sim: &mut Sim) {
    for at in 0..sim.nodes.len() {
        if sim.nodes[at].paused_until <= sim.now && sim.node(at).is_some() {
            sim.nodes[at].run_indexer(&sim.random);
        }
    }
    let at = sim.random.index(sim.nodes.len());
    if !sim.healing
        && let Some(node) = sim.node(at)
    {
        sim.nodes[at].unless_faulty(node.engine().flush());
        sim.nodes[at].work();
    }
    sim.schedule(TICK, Event::CoolData);
}

/// Completes the reads of `fetch` in a random order. Some fail, and some are lost.
pub(super) fn complete_reads(sim: &Sim, fetch: &mut Fetch) {
    let mut reads = fetch.take_reads();
    while !reads.is_empty() {
        let mut read = reads.swap_remove(sim.random.index(reads.len()));
        if sim.random.chance(0.95) {
            read.perform();
        }
        if sim.random.chance(0.95) {
            fetch.supply(vec![read]);
        }
    }
}
