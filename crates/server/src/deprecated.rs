//! Aliases for root exports that release 0.2.0 offered under another name.

/// The former name of [`BoundListener`](crate::BoundListener).
#[deprecated(since = "0.3.0", note = "renamed to `BoundListener`")]
pub type Door = crate::BoundListener;

/// The former name of [`ExposedPort`](crate::ExposedPort).
#[deprecated(since = "0.3.0", note = "renamed to `ExposedPort`")]
pub type OpenPort = crate::ExposedPort;

/// The former name of [`ReplicationDriver`](crate::ReplicationDriver).
#[deprecated(since = "0.3.0", note = "renamed to `ReplicationDriver`")]
pub type Ring = crate::ReplicationDriver;

/// The former name of [`ResponseBody`](crate::ResponseBody).
#[deprecated(since = "0.3.0", note = "renamed to `ResponseBody`")]
pub type AnswerBody = crate::ResponseBody;

/// The former name of [`ResponseBudget`](crate::ResponseBudget).
#[deprecated(since = "0.3.0", note = "renamed to `ResponseBudget`")]
pub type Answers = crate::ResponseBudget;
