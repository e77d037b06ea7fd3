//! White-box checkers that observe the control plane and the data plane through `&Sim`.

pub(super) mod changes;
pub(super) mod contents;
pub(super) mod epochs;
pub(super) mod group;
pub(super) mod purges;
pub(super) mod tokens;
