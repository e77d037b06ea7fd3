//! Observability: Prometheus metrics, the node's health state, and rate limiting of log messages.
//!
//! `docs/reference/metrics.md` is generated from the HELP texts of the metrics.

pub(crate) mod capacity_metrics;
mod clock_metrics;
mod disk_monitor;
pub mod engine_metrics;
pub mod events;
mod health;
mod histogram;
pub mod history;
mod large_metrics;
mod log_limiter;
mod page;
pub mod process_metrics;

pub(crate) use disk_monitor::{DiskCondition, DiskMonitor};
pub use events::EVENTS_MAX;
pub use health::Health;
pub use histogram::{Histogram, LatencyCounts};
pub use log_limiter::LogLimiter;
pub(crate) use page::seconds;
pub use page::{Page, label};
