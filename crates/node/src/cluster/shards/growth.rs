//! Decides when the shards of strong namespaces split or merge, and where they and their leaders are placed.
//!
//! The metadata leader collects a [`LoadReport`] from each node and passes the reports to the sans-I/O
//! [`ShardPlanner`]. Any node plans a [`SplitRound`] for an operator from the same reports. Both only
//! propose commands, and the groups perform the handover. No safety property depends on a report, so
//! an outdated report or a second planner can only cause unnecessary work.
//!
//! | Module | Job |
//! |---|---|
//! | `report` | The messages, and a node's side of them |
//! | `survey` | Matches the reports with the topology |
//! | `scales` | Rates a placement of bytes and leaders |
//! | `admission` | Checks that a split can start, and places the children |
//! | `heat` | Finds the shards that keep a lane busy |
//! | `merges` | Chooses the empty range shards to merge |
//! | `balance` | Chooses the next move of a leader or a shard |
//! | `planner`, `round` | Choose the shards to split: automatically, or for an operator |
//! | `diagnosis` | Finds out why oversized shards do not split |

mod admission;
mod balance;
mod diagnosis;
mod heat;
mod merges;
mod planner;
mod report;
mod round;
mod scales;
mod survey;
#[cfg(test)]
mod tests;

pub use admission::SplitObstacle;
pub use diagnosis::{Diagnosis, OversizedShard};
pub use planner::{PlannerSettings, ShardPlanner};
pub use report::{Division, LaneLoad, LoadReport, LoadReports, LoadRequest, ShardLoad};
pub use round::SplitRound;
