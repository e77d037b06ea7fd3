//! The error of every operation, with its cause and the outcome of a failed write.

use std::fmt;
use std::time::Duration;

use ringwood_api::error::{Code, Outcome, ProblemBody};

/// The result of an operation.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// The reason why an operation failed.
///
/// A failed write may still have taken effect. Check [`Error::outcome`] before you repeat it.
#[derive(Clone, Debug)]
pub struct Error(Box<Inner>);

#[derive(Clone, Debug)]
struct Inner {
    kind: ErrorKind,
    /// An empty field is absent. Only a rejection has a code.
    problem: ProblemBody,
    address: Option<String>,
    /// `None` for a read.
    outcome: Option<Outcome>,
    retry_after: Option<Duration>,
}

/// The class of an [`Error`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ErrorKind {
    /// The server rejected the request, or the client did so with the server's error code.
    Rejected,
    /// No connection could be opened, so the request was not sent.
    Unreachable,
    /// The connection broke before the response was complete.
    ConnectionLost,
    /// The response did not arrive in time.
    TimedOut,
    /// A proxy or another program redirected the request. Redirects are not followed.
    Redirected,
    /// The response did not come from Ringwood, or could not be decoded.
    UnexpectedResponse,
    /// An address, the token or another setting of the client is invalid.
    InvalidConfig,
    /// The server's certificate was rejected, or the server does not use TLS. The request was not
    /// sent. The client tries its other addresses, but does not retry this one.
    Tls,
    /// The reader of a [streamed put](crate::request::PutStream) failed, or did not have the declared
    /// size. Nothing was stored.
    Source,
}

impl Error {
    /// Creates a rejection with the outcome [`Outcome::NotApplied`], for example for a test double.
    #[must_use]
    pub fn new(code: Code, detail: &str) -> Self {
        Self::rejected(ProblemBody::new(code, detail, None, ""))
    }

    /// Converts the result of a batch item that has failed, for callers that send batches as
    /// [raw requests](crate::request::RawRequest).
    #[must_use]
    pub fn of_batch_item(result: &serde_json::Value) -> Self {
        let text = |field: &str| result[field].as_str().map(str::to_owned);
        let code = text("code").unwrap_or_default();
        Self::rejected(ProblemBody {
            status: Code::from_name(&code).map_or(500, Code::status),
            code,
            detail: text("detail").unwrap_or_default(),
            retryable: result["retryable"] == true,
            outcome: text("outcome"),
            reason: text("reason"),
            ..ProblemBody::default()
        })
    }

    /// Makes this the error of a write with the given outcome.
    #[must_use]
    pub fn with_outcome(self, outcome: Outcome) -> Self {
        self.with_write_outcome(Some(outcome))
    }

    /// Returns whether this is a rejection with `code`.
    #[must_use]
    pub fn is(&self, code: Code) -> bool {
        self.0.problem.code == code.as_str()
    }

    /// Returns the class of the error.
    #[must_use]
    pub fn kind(&self) -> ErrorKind {
        self.0.kind
    }

    /// Returns the code of a rejection. A code that only a newer server has is `None`; see
    /// [`Error::code_name`].
    #[must_use]
    pub fn code(&self) -> Option<Code> {
        Code::from_name(self.code_name()?)
    }

    /// Returns the code of a rejection as the server sent it, such as `KEY_TOO_LARGE`.
    #[must_use]
    pub fn code_name(&self) -> Option<&str> {
        non_empty(&self.0.problem.code)
    }

    /// Returns whether the operation took effect. The result covers all attempts that the client
    /// made. A read always has [`Outcome::NotApplied`].
    #[must_use]
    pub fn outcome(&self) -> Outcome {
        self.0.outcome.unwrap_or_default()
    }

    /// Returns whether the operation that failed was a write.
    #[must_use]
    pub fn is_write(&self) -> bool {
        self.0.outcome.is_some()
    }

    /// Returns whether the same request may succeed later. Whether a write is safe to repeat
    /// depends on its [outcome](Error::outcome).
    #[must_use]
    pub fn is_transient(&self) -> bool {
        self.0.problem.retryable || (self.is_node_failure() && self.0.kind != ErrorKind::Tls)
    }

    /// Returns the HTTP status, if there was a response.
    #[must_use]
    pub fn status(&self) -> Option<u16> {
        Some(self.0.problem.status).filter(|&status| status != 0)
    }

    /// Returns the short summary that all rejections with this code share.
    #[must_use]
    pub fn title(&self) -> Option<&str> {
        non_empty(&self.0.problem.title)
    }

    /// Returns the cause in words. The text may change between releases.
    #[must_use]
    pub fn detail(&self) -> &str {
        &self.0.problem.detail
    }

    /// Returns the query parameter or the field that was rejected, if the server named one.
    #[must_use]
    pub fn parameter(&self) -> Option<&str> {
        self.0.problem.parameter.as_deref()
    }

    /// Returns a stable name for the cause, such as `needs_strong`, if the code has several.
    #[must_use]
    pub fn reason(&self) -> Option<&str> {
        self.0.problem.reason.as_deref()
    }

    /// Returns the id under which the server logged the request.
    #[must_use]
    pub fn request_id(&self) -> Option<&str> {
        non_empty(&self.0.problem.request_id)
    }

    /// Returns the address of the last attempt, as a URL such as `http://host:port`.
    #[must_use]
    pub fn address(&self) -> Option<&str> {
        self.0.address.as_deref()
    }

    /// Returns how long the server asked the client to wait before a retry.
    #[must_use]
    pub fn retry_after(&self) -> Option<Duration> {
        self.0.retry_after
    }

    pub(crate) fn of_kind(kind: ErrorKind, detail: impl fmt::Display) -> Self {
        let problem = ProblemBody {
            detail: detail.to_string(),
            ..ProblemBody::default()
        };
        let mut error = Self::rejected(problem);
        error.0.kind = kind;
        error
    }

    pub(crate) fn rejected(problem: ProblemBody) -> Self {
        let outcome = problem.outcome.as_deref().map(|name| match name {
            "not_applied" => Outcome::NotApplied,
            "applied" => Outcome::Applied,
            _ => Outcome::Unknown,
        });
        Self(Box::new(Inner {
            kind: ErrorKind::Rejected,
            problem,
            address: None,
            outcome,
            retry_after: None,
        }))
    }

    pub(crate) fn at(mut self, address: &str) -> Self {
        self.0.address = Some(address.to_owned());
        self
    }

    pub(crate) fn with_status(mut self, status: u16) -> Self {
        self.0.problem.status = status;
        self
    }

    /// Sets the outcome of a write, or `None` for a read.
    pub(crate) fn with_write_outcome(mut self, outcome: Option<Outcome>) -> Self {
        self.0.outcome = outcome;
        self.0.problem.outcome = outcome.map(|outcome| outcome.as_str().to_owned());
        self
    }

    pub(crate) fn with_retry_after(mut self, wait: Option<Duration>) -> Self {
        self.0.retry_after = wait;
        self
    }

    /// Returns whether the node is down, stopping or misconfigured, so that another node may succeed.
    pub(crate) fn is_node_failure(&self) -> bool {
        match self.0.kind {
            ErrorKind::Unreachable | ErrorKind::ConnectionLost | ErrorKind::TimedOut => true,
            ErrorKind::Tls => true,
            ErrorKind::Rejected => self.is(Code::Unavailable),
            // A proxy reports that the server behind it is down or slow.
            ErrorKind::UnexpectedResponse => matches!(self.0.problem.status, 502..=504),
            ErrorKind::Redirected | ErrorKind::InvalidConfig | ErrorKind::Source => false,
        }
    }
}

fn non_empty(text: &str) -> Option<&str> {
    Some(text).filter(|text| !text.is_empty())
}

impl fmt::Display for Error {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (url, why) = (self.address().unwrap_or("the server"), self.detail());
        match self.0.kind {
            ErrorKind::Rejected => return self.0.problem.fmt(out),
            ErrorKind::InvalidConfig => out.write_str(why),
            ErrorKind::Source => write!(out, "cannot read the value, so nothing was stored: {why}"),
            ErrorKind::Unreachable => write!(out, "cannot reach {url}: {why}"),
            ErrorKind::Tls => write!(out, "cannot connect securely to {url}: {why}"),
            ErrorKind::ConnectionLost => write!(out, "lost the connection to {url}: {why}"),
            ErrorKind::TimedOut => write!(out, "no response from {url}: {why}"),
            ErrorKind::Redirected => write!(out, "{url} redirects to {why}"),
            ErrorKind::UnexpectedResponse => {
                write!(out, "the response from {url} is not Ringwood's: {why}")
            }
        }?;
        match (self.outcome(), self.0.kind) {
            (Outcome::Unknown, _) => {
                out.write_str("; the request may or may not have been applied")
            }
            (_, ErrorKind::Redirected) => {
                out.write_str("; redirects are not followed, so the request had no effect")
            }
            _ => Ok(()),
        }
    }
}

impl std::error::Error for Error {}
