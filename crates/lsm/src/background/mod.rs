pub(crate) mod execute;
pub(crate) mod flush;
pub(crate) mod pool;
pub(crate) mod schedule;
