//! Admission control: the limits and memory budgets that bound the work of requests.

mod budget;
mod gauge_guard;
mod limits;

pub use budget::{Budget, Share};
pub use gauge_guard::Counted;
pub use limits::Limits;
