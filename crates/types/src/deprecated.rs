//! Aliases for root exports that release 0.2.0 offered under another name.

/// The former name of [`DotSet`](crate::DotSet).
#[deprecated(since = "0.3.0", note = "renamed to `DotSet`")]
pub type Clock = crate::DotSet;

/// The former name of [`CausalHistory`](crate::CausalHistory).
#[deprecated(since = "0.3.0", note = "renamed to `CausalHistory`")]
pub type Past = crate::CausalHistory;
