//! The latency and the failures of the simulated object store.
//!
//! A request that has been sent takes effect even if its node crashes. A write that fails may take
//! effect before its response, some seconds after it, or never.

use bytes::Bytes;

use super::port::{Responder, Response};
use super::{Backups, Step, schedule_step};
use crate::queue::{MILLI, Moment, SECOND};
use crate::world::state::Sim;

/// The longest normal delay of a request, and of a response.
const LATENCY_MAX: Moment = 30 * MILLI;
/// The longest time from the failure of a write until it takes effect.
const LATE_WRITE_MAX: Moment = 3 * SECOND;
/// How often reads fail, relative to writes. A prune makes dozens of reads, and all must succeed.
const READ_FAILURE_RATIO: f64 = 0.1;

impl Backups {
    pub(super) fn read_objects(&mut self, sim: &mut Sim, responder: Responder) {
        let response = match store_fails(sim, READ_FAILURE_RATIO) {
            true => Response::StoreUnavailable,
            false => Response::Objects(self.objects.clone()),
        };
        schedule_step(sim, store_latency(sim), Step::Resume(responder, response));
    }
}

pub(super) fn send_store_read(sim: &mut Sim, responder: Responder) {
    schedule_step(sim, store_latency(sim), Step::Read(responder));
}

pub(super) fn send_store_write(
    sim: &mut Sim,
    responder: Responder,
    name: String,
    content: Option<Bytes>,
) {
    let arrives = store_latency(sim);
    let returns = arrives + store_latency(sim);
    let (takes_effect, response) = match store_fails(sim, 1.0) {
        true => {
            let late = returns + sim.random.below(LATE_WRITE_MAX);
            let times = [None, Some(arrives), Some(late)];
            (*sim.random.pick(&times), Response::StoreUnavailable)
        }
        false => (Some(arrives), Response::Done),
    };
    if let Some(delay) = takes_effect {
        schedule_step(sim, delay, Step::Write(name, content));
    }
    schedule_step(sim, returns, Step::Resume(responder, response));
}

fn store_latency(sim: &Sim) -> Moment {
    1 + sim.random.below(LATENCY_MAX)
}

fn store_fails(sim: &mut Sim, ratio: f64) -> bool {
    let fails = !sim.healing && sim.random.chance(ratio * sim.mix.store_failures);
    sim.report.store_failures += u64::from(fails);
    fails
}
