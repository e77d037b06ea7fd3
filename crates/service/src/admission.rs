//! Admission control: the mechanisms that bound the time and memory that requests may use.
//!
//! - [`Deadline`] limits how long one request waits.
//! - [`Budget`] limits the bytes that all requests hold together.
//! - `Shares` divides each budget, and each limit on requests, among the namespaces.
//! - [`ChunkMemory`] limits the part of a budget that transfers of large values hold.
//! - `Admission` limits the number of requests in flight, and applies the storage engine's write
//!   backpressure to every write.
//! - `Scheduler` decides when a request or a slice of a job starts, by the class that `work` gives it.
//! - `ValueReads` limits the memory of the gets that wait for replicas.
//! - `Waiters` limits the number of watches and of requests for locks.

mod budget;
mod bulk_threads;
mod chunk_memory;
mod control;
mod deadline;
mod gauge_guard;
mod limits;
mod permits;
mod scheduler;
mod shares;
mod stage;
mod value_reads;
mod waiters;
pub(crate) mod work;

pub use budget::{Budget, Reservation};
pub use chunk_memory::{ChunkMemory, ChunkReservation};
pub(crate) use control::Admission;
pub use control::RequestKind;
pub use deadline::Deadline;
pub use gauge_guard::GaugeGuard;
pub use limits::Limits;
pub use permits::RequestPermit;
pub(crate) use scheduler::{ClassLoad, Scheduler};
pub use shares::Tenant;
pub use stage::Stage;
pub(crate) use value_reads::ValueReads;
pub use waiters::WaiterPermit;
pub(crate) use waiters::Waiters;
