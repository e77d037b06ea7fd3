pub(crate) mod commit;
pub(crate) mod key_locks;
pub(crate) mod throttle;
pub(crate) mod ticket;
