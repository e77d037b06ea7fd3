//! Small helpers that do not depend on the rest of the engine.

pub(crate) mod bytes;
pub(crate) mod locks;
pub(crate) mod prefetch;
pub(crate) mod rate_limiter;
pub(crate) mod scoped_thread;
pub(crate) mod sync;
pub(crate) mod varint;
