//! Sends one client's HTTP requests to random nodes, and classifies and counts the responses.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use fastrand::Rng;
use serde_json::{Value, json};
use ureq::http::Request;
use ureq::{Agent, AsSendBody};

use super::cluster::Urls;

/// The client timeout. It is shorter than the longest pause of a node.
const PATIENCE: Duration = Duration::from_secs(5);
/// The header that carries the causal context.
const CONTEXT: &str = "ringwood-context";
/// The header that sets the consistency level.
const CONSISTENCY: &str = "ringwood-consistency";
/// Error codes that these clients must never receive, whatever the fault. In particular, a cursor
/// is valid on every node.
const MISUNDERSTOOD: [&str; 6] = [
    "CURSOR_INVALID",
    "FUTURE_REVISION",
    "HEADER_INVALID",
    "IDEMPOTENCY_KEY_REUSED",
    "JSON_INVALID",
    "PARAMETER_INVALID",
];

/// A consistency level.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Level {
    One,
    Quorum,
    All,
}

/// The result of a request.
pub(super) enum Reply {
    /// The request succeeded.
    Done(Told),
    /// The key has no value.
    Missing(Told),
    /// A precondition did not hold.
    ConditionFailed,
    Failed(Outcome),
}

/// The contents of a response.
pub(super) struct Told {
    pub(super) body: String,
    /// The causal context that the response returned.
    pub(super) context: Option<String>,
    pub(super) etag: Option<String>,
}

/// The outcome of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    Applied,
    /// The write certainly had no effect.
    NotApplied,
    /// The server reported an unknown outcome, or the connection broke. If the write was applied,
    /// it already has its version.
    Unknown,
    /// The client timed out. The write may still be applied at any later time.
    GivenUp,
}

impl Reply {
    pub(super) fn outcome(&self) -> Outcome {
        match self {
            Self::Failed(outcome) => *outcome,
            Self::ConditionFailed => Outcome::NotApplied,
            Self::Done(_) | Self::Missing(_) => Outcome::Applied,
        }
    }
}

impl Outcome {
    /// Returns the outcome in an error response or a failed batch item.
    pub(super) fn of(problem: &Value) -> Self {
        match problem["outcome"].as_str() {
            Some("not_applied") => Self::NotApplied,
            Some("applied") => Self::Applied,
            _ => Self::Unknown,
        }
    }
}

pub(super) struct Requests {
    agent: Agent,
    urls: Urls,
    draw: Rng,
    counts: Counts,
    /// A valid request that was rejected as malformed, with the response.
    misunderstood: Option<String>,
}

/// Request counts by result.
#[derive(Debug, Default)]
pub(super) struct Counts {
    done: u64,
    /// Successful requests for the client's own keys, by operation and level.
    own: BTreeMap<String, u64>,
    /// Failed requests, by status and error code or by the kind of connection failure.
    failed: BTreeMap<String, u64>,
    slowest: Duration,
}

impl Requests {
    pub(super) fn new(urls: Urls, draw: Rng) -> Self {
        Self {
            agent: crate::http::agent_with(PATIENCE),
            urls,
            draw,
            counts: Counts::default(),
            misunderstood: None,
        }
    }

    pub(super) fn counts(&self) -> &Counts {
        &self.counts
    }

    pub(super) fn check_understood(&self) -> Result<()> {
        match &self.misunderstood {
            Some(refused) => bail!("{refused}"),
            None => Ok(()),
        }
    }

    /// Sends a request at `level`, and counts it under the operation name `what`.
    pub(super) fn at(
        &mut self,
        level: Level,
        what: &str,
        method: &str,
        path: &str,
        body: impl AsSendBody,
    ) -> Reply {
        let level = match level {
            Level::One => "one",
            Level::Quorum => "quorum",
            Level::All => "all",
        };
        let reply = self.send(method, path, &[(CONSISTENCY, level)], body);
        if !matches!(reply, Reply::Failed(_)) {
            *self
                .counts
                .own
                .entry(format!("{what} at {level}"))
                .or_default() += 1;
        }
        reply
    }

    pub(super) fn get(&mut self, path: &str) -> Reply {
        self.send("GET", path, &[], ())
    }

    pub(super) fn delete(&mut self, path: &str, context: Option<&str>) -> Reply {
        self.send(
            "DELETE",
            path,
            context.map(|read| (CONTEXT, read)).as_slice(),
            (),
        )
    }

    pub(super) fn put(&mut self, path: &str, context: Option<&str>, value: String) -> Reply {
        self.send(
            "PUT",
            path,
            context.map(|read| (CONTEXT, read)).as_slice(),
            value,
        )
    }

    pub(super) fn post(&mut self, path: &str, body: &Value) -> Reply {
        self.send("POST", path, &[], body.to_string())
    }

    pub(super) fn send(
        &mut self,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: impl AsSendBody,
    ) -> Reply {
        let urls = self.urls.get();
        let url = &urls[self.draw.usize(..urls.len())];
        let request = Request::builder()
            .method(method)
            .uri(format!("{url}{path}"));
        let request = (headers.iter()).fold(request, |request, &(name, value)| {
            request.header(name, value)
        });
        let request = request.body(body).expect("paths and contexts are in order");
        let began = Instant::now();
        let answered = self.agent.run(request).and_then(|answer| {
            let status = answer.status().as_u16();
            let header = |name| Some(answer.headers().get(name)?.to_str().ok()?.to_owned());
            let (context, etag) = (header(CONTEXT), header("etag"));
            let body = answer.into_body().read_to_string()?;
            Ok((
                status,
                Told {
                    body,
                    context,
                    etag,
                },
            ))
        });
        let (status, told) = match answered {
            Ok(answered) => answered,
            Err(ureq::Error::Timeout(_)) => {
                self.counts.failed("gave up");
                return Reply::Failed(Outcome::GivenUp);
            }
            Err(ureq::Error::Io(error)) if error.kind() == ErrorKind::ConnectionRefused => {
                self.counts.failed("nobody listens");
                return Reply::Failed(Outcome::NotApplied);
            }
            Err(_) => {
                self.counts.failed("no connection");
                return Reply::Failed(Outcome::Unknown);
            }
        };
        if (200..300).contains(&status) {
            self.counts.done(began);
            return Reply::Done(told);
        }
        let problem: Value = serde_json::from_str(&told.body).unwrap_or_default();
        let code = problem["code"].as_str().unwrap_or("without a code");
        if code == "KEY_NOT_FOUND" {
            self.counts.done(began);
            return Reply::Missing(told);
        }
        if code == "PRECONDITION_FAILED" {
            self.counts.done(began);
            return Reply::ConditionFailed;
        }
        self.counts.failed(&format!("{status} {code}"));
        if MISUNDERSTOOD.contains(&code) {
            self.misunderstood = Some(format!("{method} {url}{path} is answered by {problem}"));
        }
        Reply::Failed(Outcome::of(&problem))
    }
}

impl Counts {
    fn done(&mut self, began: Instant) {
        self.done += 1;
        self.slowest = self.slowest.max(began.elapsed());
    }

    fn failed(&mut self, how: &str) {
        *self.failed.entry(how.to_owned()).or_default() += 1;
    }

    pub(super) fn add(&mut self, other: &Self) {
        self.done += other.done;
        self.slowest = self.slowest.max(other.slowest);
        for (what, count) in &other.own {
            *self.own.entry(what.clone()).or_default() += count;
        }
        for (how, count) in &other.failed {
            *self.failed.entry(how.clone()).or_default() += count;
        }
    }

    pub(super) fn to_json(&self) -> Value {
        json!({
            "done": self.done,
            "done_of_own_keys": self.own,
            "failed": self.failed,
            "slowest_ms": u64::try_from(self.slowest.as_millis()).unwrap_or(u64::MAX),
        })
    }
}
