//! Errors as clients see them: a stable [`Code`], the [`Outcome`] of a failed write, and the
//! [`ProblemBody`] that carries both over HTTP.

mod code;
#[cfg(test)]
mod reference;

use std::fmt;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

pub use code::Code;

/// Whether a write that returned an error took effect.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    /// The write changed nothing and will not take effect later.
    #[default]
    NotApplied,
    /// The write took effect, and a later step of the request failed.
    Applied,
    /// The write may have taken effect, or may still take effect later.
    #[serde(other)]
    Unknown,
}

impl Outcome {
    /// Returns the name used in JSON.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::NotApplied => "not_applied",
            Self::Applied => "applied",
            Self::Unknown => "unknown",
        }
    }
}

/// Tells apart errors that share a [`Code`] and need different remedies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Reason {
    /// The request needs a strong namespace.
    NeedsStrong,
    /// The request needs an eventual namespace.
    NeedsEventual,
    /// The request needs a namespace of counters.
    NeedsCounters,
    /// The request needs a namespace of sets.
    NeedsSets,
    /// The request writes a plain value, but the namespace stores sets.
    StoresSets,
    /// The quota is full, and past versions count towards it.
    KeepsVersions,
    /// The node is empty and has no seeds. It waits for another node, or for `ringwood init`.
    AwaitsInit,
}

impl Reason {
    /// Returns the name used in JSON.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::NeedsStrong => "needs_strong",
            Self::NeedsEventual => "needs_eventual",
            Self::NeedsCounters => "needs_counters",
            Self::NeedsSets => "needs_sets",
            Self::StoresSets => "stores_sets",
            Self::KeepsVersions => "keeps_versions",
            Self::AwaitsInit => "awaits_init",
        }
    }
}

/// The body of an error response (`application/problem+json`, RFC 9457).
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[schema(as = Problem)]
pub struct ProblemBody {
    /// `urn:ringwood:problem:` followed by the code.
    pub r#type: String,
    /// A short summary that is the same for every error with this code.
    pub title: String,
    /// The HTTP status.
    pub status: u16,
    /// The cause of this error, as a statement that is complete without the title.
    pub detail: String,
    /// The stable error code. Programs should match on this field.
    pub code: String,
    /// Whether the same request may succeed later.
    pub retryable: bool,
    /// The request id, as in the `X-Request-Id` header and the server log.
    pub request_id: String,
    /// For writes: `not_applied`, `applied` or `unknown`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub outcome: Option<String>,
    /// The query parameter or the field that was rejected, if the error names one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub parameter: Option<String>,
    /// A stable name for the cause, where the code has several, such as `needs_strong`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
}

impl ProblemBody {
    /// Builds the body for an error with the given code.
    #[must_use]
    pub fn new(code: Code, detail: &str, outcome: Option<Outcome>, request_id: &str) -> Self {
        Self {
            r#type: format!("urn:ringwood:problem:{}", code.as_str()),
            title: code.title().to_owned(),
            status: code.status(),
            detail: detail.to_owned(),
            code: code.as_str().to_owned(),
            retryable: code.retryable(),
            request_id: request_id.to_owned(),
            outcome: outcome.map(|outcome| outcome.as_str().to_owned()),
            parameter: None,
            reason: None,
        }
    }
}

/// Shows the detail (or the title, if there is no detail), then the code and the outcome.
impl fmt::Display for ProblemBody {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let cause = match self.detail.is_empty() {
            true => &self.title,
            false => &self.detail,
        };
        write!(out, "{cause} ({}", self.code)?;
        match self.outcome.as_deref() {
            None => {}
            Some("unknown") => out.write_str(", outcome unknown")?,
            Some(outcome) => write!(out, ", {}", outcome.replace('_', " "))?,
        }
        out.write_str(")")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn problem_shows_its_cause_once() {
        let outcome = Some(Outcome::NotApplied);
        let problem = |detail| ProblemBody::new(Code::DiskFull, detail, outcome, "1").to_string();
        assert_eq!(problem("no space"), "no space (DISK_FULL, not applied)");
        assert_eq!(problem(""), "The disk is full (DISK_FULL, not applied)");
        let unknown = ProblemBody::new(Code::IoError, "no disk", Some(Outcome::Unknown), "1");
        assert_eq!(unknown.to_string(), "no disk (IO_ERROR, outcome unknown)");
    }
}
