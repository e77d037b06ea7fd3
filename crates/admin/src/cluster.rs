//! Reports on the cluster ([`ClusterView`]), and an operator's changes to it ([`ClusterControl`]).

mod control;
mod doubts;
pub(crate) mod faults;
mod locate;
mod plan;
mod progress;
pub(crate) mod regions;
mod repair;
mod ring;
pub(crate) mod settings;
mod upgrade;
pub(crate) mod view;

pub use control::ClusterControl;
pub(crate) use plan::LatestPlan;
pub use view::ClusterView;
