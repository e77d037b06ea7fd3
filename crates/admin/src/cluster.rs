//! Reports on the cluster ([`ClusterView`]), and an operator's changes to it ([`ClusterControl`]).

mod control;
mod doubts;
pub(crate) mod faults;
pub(crate) mod levels;
mod locate;
mod plan;
mod progress;
pub(crate) mod regions;
mod repair;
mod ring;
pub(crate) mod settings;
pub(crate) mod space;
pub(crate) mod stopping;
mod upgrade;
pub(crate) mod view;

pub use control::ClusterControl;
pub(crate) use plan::LatestPlan;
pub use stopping::Stopping;
pub(crate) use stopping::SyncProbe;
pub use view::ClusterView;
