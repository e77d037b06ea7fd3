//! The interface between the event loop and the workloads.

use super::control::ControlPlane;
use super::data::DataPlane;
use super::state::{Sim, Stop};
use crate::strong::Broken;

/// A source of requests, operator actions or faults, with its own state and events.
pub(crate) trait Workload {
    type Event;

    /// Schedules the first events, after the cluster has formed.
    fn start(&mut self, sim: &mut Sim);

    fn on_event(&mut self, cx: Context<'_>, event: Self::Event);

    /// Drops the work that was running on a stopped node.
    fn on_stop(&mut self, _: &mut Sim, _: Stop) {}

    /// Checks the result at the end of the run.
    fn check(&self, _: &Sim) -> Result<(), Broken> {
        Ok(())
    }
}

/// The parts of a run that a workload may use. It cannot reach other workloads.
pub(crate) struct Context<'a> {
    pub(crate) sim: &'a mut Sim,
    pub(crate) control: &'a mut ControlPlane,
    pub(crate) data: &'a mut DataPlane,
}
