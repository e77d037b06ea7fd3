//! The access matrix: every operation of every protocol, with every kind of credential.
//!
//! The requests are generated from the OpenAPI document, the tables of gRPC and etcd methods and the table of
//! Redis commands, so an operation without a case fails its test. The expected results are the lists
//! below. They restate `docs/deployment/access.md`, and use nothing of the service's permissions.

mod etcd;
mod grpc;
mod http;
pub(super) mod redis;

use std::collections::{BTreeMap, BTreeSet};

use ringwood_service::auth::Operation;

use super::*;
use Credential::*;

/// The prefix of the keys that all requests use.
const PREFIX: &str = "a/";
const KEY: &str = "a/k";

/// A kind of client. `Own` tokens are limited to the namespace of the request, and `Prefix` tokens
/// to the prefix of its keys as well.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Credential {
    Missing,
    Wrong,
    Expired,
    Revoked,
    File,
    Admin,
    Writer,
    Reader,
    Monitor,
    OwnAdmin,
    OwnWriter,
    OwnReader,
    PrefixWriter,
    PrefixReader,
    /// A writer for another prefix of the same namespace.
    ForeignPrefix,
    /// An admin of another namespace.
    ForeignNamespace,
}

/// The credentials that may run an operation.
type Allowed = &'static [Credential];

#[rustfmt::skip]
mod allowed {
    use super::{Allowed, Credential::*};

    pub(super) const ANYONE: Allowed = &[
        Missing, Wrong, Expired, Revoked, File, Admin, Writer, Reader, Monitor, OwnAdmin, OwnWriter,
        OwnReader, PrefixWriter, PrefixReader, ForeignPrefix, ForeignNamespace,
    ];
    pub(super) const ANY_TOKEN: Allowed = ANYONE.split_at(4).1;
    pub(super) const SEE_NAMESPACE: Allowed = &[
        File, Admin, Writer, Reader, Monitor, OwnAdmin, OwnWriter, OwnReader, PrefixWriter,
        PrefixReader, ForeignPrefix,
    ];
    pub(super) const READ: Allowed = &[
        File, Admin, Writer, Reader, OwnAdmin, OwnWriter, OwnReader, PrefixWriter, PrefixReader,
    ];
    pub(super) const WRITE: Allowed = &[File, Admin, Writer, OwnAdmin, OwnWriter, PrefixWriter];
    /// A read that names no key, and that the server narrows to the caller's prefix.
    pub(super) const READ_NARROWED: Allowed = &[
        File, Admin, Writer, Reader, OwnAdmin, OwnWriter, OwnReader, PrefixWriter, PrefixReader,
        ForeignPrefix,
    ];
    /// A write that names no key, and that changes only the caller's own scripts or functions.
    pub(super) const WRITE_NARROWED: Allowed =
        &[File, Admin, Writer, OwnAdmin, OwnWriter, PrefixWriter, ForeignPrefix];
    pub(super) const READ_NAMESPACE: Allowed =
        &[File, Admin, Writer, Reader, OwnAdmin, OwnWriter, OwnReader];
    pub(super) const WRITE_NAMESPACE: Allowed = &[File, Admin, Writer, OwnAdmin, OwnWriter];
    pub(super) const CONFIGURE: Allowed = &[File, Admin, OwnAdmin];
    pub(super) const READ_CLUSTER: Allowed = &[File, Admin, Writer, Reader];
    pub(super) const WRITE_CLUSTER: Allowed = &[File, Admin, Writer];
    pub(super) const MONITOR: Allowed = &[File, Admin, Monitor];
    pub(super) const ADMINISTER: Allowed = &[File, Admin];
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    Admitted,
    Unauthenticated,
    Forbidden,
}

/// A server with a token of each kind for each namespace, and the results so far.
struct Matrix {
    secured: Secured,
    tokens: BTreeMap<(&'static str, Credential), String>,
    /// A lease of [`PREFIX`] in [`STRONG`].
    lease: u64,
    /// The verdict for each request id. `None` for a request that the audit log must omit.
    sent: BTreeMap<String, Option<Verdict>>,
}

impl Matrix {
    async fn start(namespaces: &[&'static str]) -> Self {
        let secured = Secured::start().await;
        secured
            .create("counters", json!({"conflicts": "pn-counter"}))
            .await;
        secured.create("sets", json!({"conflicts": "or-set"})).await;
        secured.create("foreign", json!({})).await;
        let common = [
            (Wrong, format!("rwt_{:-<48}", "wrong")),
            (
                Expired,
                secured.issue_until("expired", Role::Admin, None, Some(1)),
            ),
            (Revoked, secured.issue("revoked", Role::Admin, None)),
            (File, ROOT.to_owned()),
            (Admin, secured.issue("admin", Role::Admin, None)),
            (Writer, secured.issue("writer", Role::Writer, None)),
            (Reader, secured.issue("reader", Role::Reader, None)),
            (Monitor, secured.issue("monitor", Role::Monitor, None)),
            (
                ForeignNamespace,
                secured.issue("foreign", Role::Admin, Some(("foreign", ""))),
            ),
        ];
        secured.revoke("revoked");
        let mut tokens = BTreeMap::new();
        for &namespace in namespaces {
            tokens.extend(
                common
                    .clone()
                    .map(|(kind, token)| ((namespace, kind), token)),
            );
            for (kind, role, prefix) in [
                (OwnAdmin, Role::Admin, ""),
                (OwnWriter, Role::Writer, ""),
                (OwnReader, Role::Reader, ""),
                (PrefixWriter, Role::Writer, PREFIX),
                (PrefixReader, Role::Reader, PREFIX),
                (ForeignPrefix, Role::Writer, "b/"),
            ] {
                let name = format!("{namespace}.{kind:?}").to_lowercase();
                let token = secured.issue(&name, role, Some((namespace, prefix)));
                tokens.insert((namespace, kind), token);
            }
        }
        let mut tenant = secured.user(&tokens[&(STRONG, PrefixWriter)]).await;
        Self {
            lease: tenant.lease().await.parse().unwrap(),
            secured,
            tokens,
            sent: BTreeMap::new(),
        }
    }

    /// Returns the headers of the next request.
    fn headers(
        &self,
        namespace: &'static str,
        credential: Credential,
    ) -> Vec<(&'static str, String)> {
        let token = self.tokens.get(&(namespace, credential));
        let token = token.map(|token| ("authorization", format!("Bearer {token}")));
        let id = ("x-request-id", format!("case-{}", self.sent.len()));
        token.into_iter().chain([id]).collect()
    }

    /// Checks the verdict of the request for which [`Matrix::headers`] was last called.
    #[track_caller]
    fn check(&mut self, case: &str, allowed: Allowed, credential: Credential, verdict: Verdict) {
        assert_eq!(
            verdict,
            expected(allowed, credential),
            "{case} with {credential:?}"
        );
        let logged = (allowed != allowed::ANYONE).then_some(verdict);
        self.sent
            .insert(format!("case-{}", self.sent.len()), logged);
    }

    /// Checks that each request has exactly one line with its verdict. Returns the operations that
    /// were admitted.
    async fn check_log(self, protocol: &str) -> BTreeSet<String> {
        let mut lines = BTreeMap::<String, Vec<Value>>::new();
        for line in self.secured.audit_lines().await {
            lines
                .entry(text(&line["request_id"]))
                .or_default()
                .push(line);
        }
        let mut admitted = BTreeSet::new();
        for (id, verdict) in self.sent {
            let found = lines.remove(&id).unwrap_or_default();
            // A stream that is open when the server stops gets a second line.
            let mut found = found.iter().filter(|line| line["code"] != "UNAVAILABLE");
            let line = found.next();
            assert_eq!(
                (line.map(logged_verdict), found.next()),
                (verdict, None),
                "{id}: {line:?}"
            );
            let Some(line) = line else { continue };
            assert_eq!(
                (&line["protocol"], &line["address"]),
                (&json!(protocol), &json!("127.0.0.1"))
            );
            assert_eq!(
                line["principal"].is_null(),
                verdict == Some(Verdict::Unauthenticated)
            );
            assert!(!lacks_object(line), "access-4: {line}");
            admitted.extend((verdict == Some(Verdict::Admitted)).then(|| text(&line["operation"])));
        }
        admitted
    }
}

fn expected(allowed: Allowed, credential: Credential) -> Verdict {
    match credential {
        _ if allowed.contains(&credential) => Verdict::Admitted,
        Missing | Wrong | Expired | Revoked => Verdict::Unauthenticated,
        _ => Verdict::Forbidden,
    }
}

/// Returns whether the line of an administrative operation fails to name its object. The body of a
/// request without a valid token is never read, so only its path can name the object.
fn lacks_object(line: &Value) -> bool {
    let name = text(&line["operation"]);
    let is_admin = |one: &Operation| one.name() == name && one.is_administrative();
    let is_in_path = matches!(&*name, "token_revoke" | "cluster_remove_region");
    Operation::ALL.iter().any(is_admin)
        && (is_in_path || !line["principal"].is_null())
        && line["target"].is_null()
        && line["namespace"].is_null()
}

fn logged_verdict(line: &Value) -> Verdict {
    match (line["outcome"].as_str(), line["code"].as_str()) {
        (Some("denied"), Some("UNAUTHORIZED")) => Verdict::Unauthenticated,
        (Some("denied"), _) => Verdict::Forbidden,
        _ => Verdict::Admitted,
    }
}

/// Returns the names of the service's operations that are, or are not, those of the Redis protocol.
/// Health checks are never logged.
fn operation_names(of_redis: bool) -> BTreeSet<String> {
    let names = Operation::ALL.iter().map(|one| one.name().to_owned());
    let names = names.filter(|name| name.starts_with("redis_") == of_redis);
    names.filter(|name| name != "health_check").collect()
}

fn borrowed<'a>(headers: &'a [(&'static str, String)]) -> Vec<(&'a str, &'a str)> {
    headers
        .iter()
        .map(|(name, value)| (*name, &**value))
        .collect()
}
