pub(crate) mod batch;
pub(crate) mod pending_write;
pub(crate) mod scan;
