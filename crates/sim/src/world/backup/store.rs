//! The latency and the failures of the simulated object store.
//!
//! A request that has been sent takes effect even if its node crashes. A write that fails may take
//! effect before its response, some seconds after it, or never.

use bytes::Bytes;

use super::port::{Responder, Response};
use super::{Step, World};
use crate::queue::{MILLI, Moment, SECOND};

/// The longest normal delay of a request, and of a response.
const LATENCY_MAX: Moment = 30 * MILLI;
/// The longest time from the failure of a write until it takes effect.
const LATE_WRITE_MAX: Moment = 3 * SECOND;
/// How often reads fail, relative to writes. A prune makes dozens of reads, and all must succeed.
const READ_FAILURE_RATIO: f64 = 0.1;

impl World {
    pub(super) fn send_store_read(&mut self, responder: Responder) {
        self.schedule(self.store_latency(), Step::Read(responder));
    }

    pub(super) fn read_objects(&mut self, responder: Responder) {
        let response = match self.store_fails(READ_FAILURE_RATIO) {
            true => Response::StoreUnavailable,
            false => Response::Objects(self.backups.objects.clone()),
        };
        self.schedule(self.store_latency(), Step::Resume(responder, response));
    }

    pub(super) fn send_store_write(
        &mut self,
        responder: Responder,
        name: String,
        content: Option<Bytes>,
    ) {
        let arrives = self.store_latency();
        let returns = arrives + self.store_latency();
        let (takes_effect, response) = match self.store_fails(1.0) {
            true => {
                let late = returns + self.random.below(LATE_WRITE_MAX);
                let times = [None, Some(arrives), Some(late)];
                (*self.random.pick(&times), Response::StoreUnavailable)
            }
            false => (Some(arrives), Response::Done),
        };
        if let Some(delay) = takes_effect {
            self.schedule(delay, Step::Write(name, content));
        }
        self.schedule(returns, Step::Resume(responder, response));
    }

    fn store_latency(&self) -> Moment {
        1 + self.random.below(LATENCY_MAX)
    }

    fn store_fails(&mut self, ratio: f64) -> bool {
        let fails = !self.healing && self.random.chance(ratio * self.mix.store_failures);
        self.report.store_failures += u64::from(fails);
        fails
    }
}
