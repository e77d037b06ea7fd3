//! Admission control: the mechanisms that bound the time and memory that requests may use.
//!
//! - [`Deadline`] limits how long one request waits.
//! - [`Budget`] limits the bytes that all requests hold together.
//! - `Admission` limits the number of requests in flight, and applies the storage engine's write
//!   backpressure to every write.

mod budget;
mod control;
mod deadline;
mod gauge_guard;
mod limits;

pub use budget::{Budget, Reservation};
pub(crate) use control::Admission;
pub use control::RequestPermit;
pub use deadline::Deadline;
pub use gauge_guard::GaugeGuard;
pub use limits::Limits;
