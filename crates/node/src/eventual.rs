pub(crate) mod coordinator;
pub(crate) mod handoff;
pub(crate) mod replica;
