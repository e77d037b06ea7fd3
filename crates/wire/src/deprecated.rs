//! Aliases for root exports that release 0.2.0 offered under another name.

/// The former name of [`RpcRequest`](crate::RpcRequest).
pub use crate::RpcRequest as Question;
