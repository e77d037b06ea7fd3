//! Results of the benchmark `security`: the request rate with each feature, relative to a node
//! without it.

use serde::{Deserialize, Serialize};

use super::{RATE, Run, Target, ratio};
use crate::Results;

/// The name of the node without any feature.
pub const PLAIN: &str = "plain";
/// The name of the node whose clients use TLS.
pub const TLS: &str = "TLS";
/// The name of the node with an encrypted data directory.
pub const ENCRYPTION: &str = "encryption";
/// The name of the node that logs every operation.
pub const AUDIT_LOG: &str = "audit log";
/// The name of the node whose clients send a token of the token file.
pub const FILE_TOKEN: &str = "file token";
/// The name of the node whose clients send an issued token with a role, a scope and an expiry.
pub const SCOPED_TOKEN: &str = "scoped token";

/// The name and the goal of each target, with its load and the two nodes that it compares.
#[rustfmt::skip] // One row for each target.
const TARGETS: [(&str, &str, &str, &str, &str); 10] = [
    ("Gets with TLS / plain", "≥ 0.85", "get", TLS, PLAIN),
    ("Puts with TLS / plain", "≥ 0.85", "put", TLS, PLAIN),
    ("Gets with encryption / plain", "≥ 0.9", "get", ENCRYPTION, PLAIN),
    ("Puts with encryption / plain", "≥ 0.9", "put", ENCRYPTION, PLAIN),
    ("Gets with the audit log / plain", "≥ 0.85", "get", AUDIT_LOG, PLAIN),
    ("Puts with the audit log / plain", "≥ 0.85", "put", AUDIT_LOG, PLAIN),
    ("Gets with a scoped token / a file token", "≥ 0.98", "get", SCOPED_TOKEN, FILE_TOKEN),
    ("Puts with a scoped token / a file token", "≥ 0.98", "put", SCOPED_TOKEN, FILE_TOKEN),
    ("Gets with a scoped token / plain", "≥ 0.98", "get", SCOPED_TOKEN, PLAIN),
    ("Puts with a scoped token / plain", "≥ 0.98", "put", SCOPED_TOKEN, PLAIN),
];

/// A run that compares security features.
#[derive(Debug, Serialize, Deserialize)]
#[serde(transparent)]
pub struct SecurityRun(pub Run);

impl Results for SecurityRun {
    const NAME: &'static str = "security";

    fn page(&self) -> String {
        let heading = "Requests per second on 1 node";
        self.0.page_of("Security features", heading, targets)
    }
}

fn targets(run: &Run, _build: &str) -> Vec<Target> {
    let target = |(name, goal, load, with, without)| {
        let rate = |system| run.median(system, 1, load, RATE);
        (name, goal, ratio(rate(with), rate(without)))
    };
    TARGETS.map(target).into()
}
