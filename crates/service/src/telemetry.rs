//! Metrics, health state and log rate limiting.

pub mod engine_metrics;
mod health;
mod histogram;
mod log_limiter;
mod page;

pub use health::Health;
pub use histogram::Histogram;
pub use log_limiter::Seldom;
pub use page::Page;
