//! The request handlers.

pub(crate) mod batch;
pub(crate) mod call;
pub(crate) mod counters;
pub(crate) mod kv;
pub(crate) mod meta;
pub(crate) mod namespaces;
pub(crate) mod node;
pub(crate) mod raw;
pub(crate) mod sets;
