//! Client errors, with their retry classification, exit code and help text.

use ringwood_api::error::{Code, Outcome as WriteOutcome, ProblemBody};
use ureq::http::StatusCode;

use crate::outcome::Outcome;

/// Whether a request can change anything.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Access {
    Read,
    Write,
}

impl Access {
    /// Returns the end of a message about a request that got no valid response.
    const fn consequence(self) -> &'static str {
        match self {
            Self::Read => "",
            Self::Write => "; the request may or may not have been applied",
        }
    }
}

/// The reason why a request failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ClientError {
    /// No connection could be made, so the request was not sent.
    #[error("cannot reach {url}: {why}")]
    Unreachable { url: String, why: String },
    /// The connection broke or timed out. The outcome of a write is unknown.
    #[error("lost the connection to {url}: {why}{}", .access.consequence())]
    Lost {
        url: String,
        why: String,
        access: Access,
    },
    /// The server returned an error response.
    #[error("{0}")]
    Rejected(Box<ProblemBody>),
    /// A proxy or another server redirected the request instead of passing it to Ringwood.
    #[error(
        "{url} redirects to {location:?} ({status}); redirects are not followed, so the request \
         had no effect"
    )]
    Redirected {
        url: String,
        status: StatusCode,
        location: String,
    },
    /// The response did not come from Ringwood. A proxy may have forwarded the request, so the
    /// outcome of a write is unknown.
    #[error(
        "the response from {url} is not Ringwood's: {status} with {content}{}",
        .access.consequence()
    )]
    UnexpectedResponse {
        url: String,
        status: StatusCode,
        /// A description of the body.
        content: String,
        access: Access,
    },
    /// The value of `--url` is invalid.
    #[error("--url {url:?} {why}; use an address such as localhost:7400 or http://127.0.0.1:7400")]
    BadUrl { url: String, why: String },
    /// The token file cannot be read or is invalid.
    #[error("cannot use the token file {0}")]
    BadToken(String),
}

impl ClientError {
    /// Builds the error that a server would return, for a request that the client rejects itself.
    pub(crate) fn rejected_locally(code: Code, detail: &str) -> Self {
        let outcome = Some(WriteOutcome::NotApplied);
        Self::Rejected(Box::new(ProblemBody::new(code, detail, outcome, "")))
    }

    /// Converts the result of a batch item that failed.
    pub(crate) fn of_item(result: &serde_json::Value) -> Self {
        let text = |field: &str| result[field].as_str().map(str::to_owned);
        let code = text("code").unwrap_or_default();
        Self::Rejected(Box::new(ProblemBody {
            status: Code::from_name(&code).map_or(500, Code::status),
            code,
            detail: text("detail").unwrap_or_default(),
            retryable: result["retryable"] == true,
            outcome: text("outcome"),
            ..ProblemBody::default()
        }))
    }

    /// Returns whether the server rejected the request with `code`.
    pub(crate) fn is(&self, code: Code) -> bool {
        self.code() == Some(code.as_str())
    }

    /// Returns whether the same request may succeed later. The caller decides whether a write is
    /// safe to repeat.
    pub(crate) fn is_transient(&self) -> bool {
        match self {
            Self::Unreachable { .. } | Self::Lost { .. } => true,
            Self::Rejected(_) if self.is(Code::QuotaExceeded) => false,
            Self::Rejected(problem) => problem.retryable || problem.status >= 500,
            Self::UnexpectedResponse { status, .. } => is_gateway_error(*status),
            Self::Redirected { .. } | Self::BadUrl { .. } | Self::BadToken(_) => false,
        }
    }

    /// Returns whether the server is down or shutting down, so that another node may succeed.
    pub(super) fn is_server_down(&self) -> bool {
        match self {
            Self::Unreachable { .. } | Self::Lost { .. } => true,
            Self::Rejected(_) => self.is(Code::Unavailable),
            Self::UnexpectedResponse { status, .. } => is_gateway_error(*status),
            Self::Redirected { .. } | Self::BadUrl { .. } | Self::BadToken(_) => false,
        }
    }

    /// Returns whether the request certainly had no effect and never will.
    pub(crate) fn had_no_effect(&self) -> bool {
        match self {
            Self::Unreachable { .. }
            | Self::Redirected { .. }
            | Self::BadUrl { .. }
            | Self::BadToken(_) => true,
            Self::Rejected(problem) => {
                let outcome = problem.outcome.as_deref();
                outcome.is_none_or(|outcome| outcome == WriteOutcome::NotApplied.as_str())
            }
            Self::Lost { .. } | Self::UnexpectedResponse { .. } => false,
        }
    }

    /// Returns the stable error code, if the server sent one.
    pub(crate) fn code(&self) -> Option<&str> {
        match self {
            Self::Rejected(problem) => Some(&problem.code),
            _ => None,
        }
    }

    /// Maps the error to an exit code.
    pub(crate) fn outcome(&self) -> Outcome {
        match self {
            Self::Unreachable { .. } | Self::Lost { .. } => Outcome::Unavailable,
            Self::UnexpectedResponse { status, .. } if is_gateway_error(*status) => {
                Outcome::Unavailable
            }
            Self::UnexpectedResponse { .. } | Self::Redirected { .. } => Outcome::Error,
            Self::BadUrl { .. } | Self::BadToken(_) => Outcome::Usage,
            Self::Rejected(problem) => match problem.status {
                404 if !self.is(Code::RouteNotFound) => Outcome::NotFound,
                409 | 410 | 412 => Outcome::Precondition,
                408 | 429 | 503 | 504 | 507 => Outcome::Unavailable,
                // The code 4 would tell a script that another client has written first.
                _ if self.is(Code::ConditionUnsupported) => Outcome::Error,
                // The request is invalid on any server, or its token is missing or wrong.
                400 | 401 | 413 | 414 | 416 | 422 | 431 => Outcome::Usage,
                _ => Outcome::Error,
            },
        }
    }

    /// Suggests a next action to the user.
    pub(crate) fn help(&self) -> Option<&'static str> {
        match self {
            Self::Unreachable { .. } => {
                Some("start a server with `ringwood dev`, or select another one with --url")
            }
            Self::Redirected { .. } => {
                Some("set --url to a Ringwood node, or to a proxy that does not redirect")
            }
            Self::UnexpectedResponse { .. } => {
                Some("check the address given with --url, and any proxy in front of the server")
            }
            Self::Lost { access, .. } => Some(match access {
                Access::Read => "check that the server is running, and try again",
                Access::Write => "check whether the change took effect before you repeat it",
            }),
            Self::BadUrl { .. } | Self::BadToken(_) => None,
            Self::Rejected(problem) => match Code::from_name(&problem.code)? {
                Code::NamespaceNotFound => Some("`ringwood namespace list` lists the namespaces"),
                Code::Siblings => Some(
                    "`ringwood get KEY -o json` shows the siblings and their context; `ringwood \
                     put KEY VALUE --context CONTEXT` replaces them with one value",
                ),
                Code::TooManySiblings => {
                    Some("read the key, then write it with the returned context")
                }
                Code::InsufficientReplicas => Some(
                    "`ringwood status` shows which nodes are down; a lower `--consistency` needs \
                     fewer replicas, and a write with `--sloppy` can use other nodes, but reads \
                     can then miss recent writes",
                ),
                Code::ConditionUnsupported => Some(
                    "`ringwood namespace create NAME --mode strong` creates a namespace that \
                     supports conditions; select it with --namespace",
                ),
                Code::NoLeader => Some("`ringwood status` shows which nodes are down"),
                Code::WriteUnconfirmed => Some(
                    "`ringwood status` shows which nodes are down; a write is safe to repeat if \
                     every attempt has the same --idempotency-key",
                ),
                Code::DiskFull => {
                    Some("free space on the server's disk; writes resume without a restart")
                }
                Code::StoreFailed => {
                    Some("check the server's log and its disk, then restart the server")
                }
                Code::CorruptData => {
                    Some("run `ringwood verify` on the data directory before you stop the server")
                }
                Code::Overloaded | Code::WritesStalled | Code::Unavailable | Code::RateLimited => {
                    Some("try again in a moment")
                }
                Code::QuotaExceeded => Some(
                    "delete keys, or raise the quota with `ringwood namespace set NAME \
                     --bytes-max SIZE`",
                ),
                Code::NamespacesExhausted => Some(
                    "drop an unused namespace, or raise limits.namespaces in the server's \
                     configuration",
                ),
                Code::Unauthorized => {
                    Some("provide a valid token with --token-file or RINGWOOD_TOKEN_FILE")
                }
                Code::HostForbidden => Some(
                    "use an IP address or localhost, or start the server with --allowed-host for \
                     this host name",
                ),
                _ => None,
            },
        }
    }
}

/// Returns whether a status is a proxy's report that the server behind it is down or slow.
fn is_gateway_error(status: StatusCode) -> bool {
    matches!(status.as_u16(), 502..=504)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn problems_become_exit_codes() {
        let outcome = |status, code: &str| {
            let problem = ProblemBody {
                status,
                code: code.to_owned(),
                ..ProblemBody::default()
            };
            ClientError::Rejected(Box::new(problem)).outcome()
        };
        assert_eq!(outcome(404, "KEY_NOT_FOUND"), Outcome::NotFound);
        assert_eq!(outcome(409, "NAMESPACE_EXISTS"), Outcome::Precondition);
        assert_eq!(outcome(422, "CONDITION_UNSUPPORTED"), Outcome::Error);
        assert_eq!(outcome(422, "TTL_INVALID"), Outcome::Usage);
        assert_eq!(outcome(401, "UNAUTHORIZED"), Outcome::Usage);
        assert_eq!(outcome(404, "ROUTE_NOT_FOUND"), Outcome::Error);
        assert_eq!(outcome(507, "DISK_FULL"), Outcome::Unavailable);
        assert_eq!(outcome(500, "IO_ERROR"), Outcome::Error);
    }
}
