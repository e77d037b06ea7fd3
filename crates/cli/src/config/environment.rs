//! Sorts the `RINGWOOD_*` environment variables into configuration keys and others.
//!
//! An unknown variable gives a warning rather than an error, because other programs use the prefix
//! too. Kubernetes, for example, describes each Service named `ringwood` or `ringwood-…` with
//! several variables in every pod. Those are ignored without a warning. A misspelling of an
//! [essential key](ESSENTIAL_KEYS) is an error, unless another source sets that key.

mod otel;

pub(super) use otel::OtelVariables;

use super::keys::{PREFIX, closest, keys, variable};
use super::target::TOKEN_FILE;

/// Variables that are not configuration keys, without the prefix: client options, the path of the
/// configuration file, and the variables that `lock` sets.
const NON_KEY_VARIABLES: &[&str] = &[
    "URL",
    "NAMESPACE",
    "OUTPUT",
    "QUIET",
    "CONSISTENCY",
    "SLOPPY",
    "TIMEOUT",
    "TRACE",
    "PREFER_REGION",
    "TOKEN_FILE",
    "CA_CERT",
    "CLIENT_CERT",
    "CLIENT_KEY",
    "CONFIG",
    "FENCING_TOKEN",
    "LEASE",
];

/// The keys without which a node starts with other data, in another cluster, or with less protection.
const ESSENTIAL_KEYS: &[&str] = &[
    "allow_from",
    "audit.log",
    "audit.on_failure",
    "backup_key_file",
    "cluster.bootstrap_expect",
    "cluster.hold_upgrade",
    "cluster.join",
    "cluster.peer_allow_from",
    "cluster.peer_listen",
    "cluster.peer_secret_file",
    "cluster.peer_tls_cert",
    "cluster.region",
    "data_dir",
    "encryption_key_file",
    "http.token_file",
    "tls.cert",
];

/// The `RINGWOOD_*` and `OTEL_*` variables of a process.
#[derive(Debug, Default)]
pub(super) struct Environment {
    /// The keys that are set, with their text. A key may also be a whole section.
    pub(super) settings: Vec<(String, String)>,
    /// One warning for each unknown variable.
    pub(super) unknown: Vec<String>,
    /// The unknown variables that resemble an essential key, each after that key.
    pub(super) misspelt: Vec<(String, String)>,
    pub(super) otel: OtelVariables,
    has_client_token_file: bool,
}

impl Environment {
    pub(super) fn current() -> Self {
        let text = |text: std::ffi::OsString| text.to_string_lossy().into_owned();
        Self::of(std::env::vars_os().map(|(name, value)| (text(name), text(value))))
    }

    /// Maps variables to keys: `RINGWOOD_LIMITS_VALUE_LEN` sets `limits.value_len`.
    pub(super) fn of(variables: impl Iterator<Item = (String, String)>) -> Self {
        let keys = keys();
        let sections = keys.iter().filter_map(|key| Some(key.split_once('.')?.0));
        let known: Vec<_> = keys.iter().map(String::as_str).chain(sections).collect();
        let mut found = Self::default();
        for (given, value) in variables {
            found.otel.add(&given, &value);
            let name = given.to_ascii_uppercase().replace('.', "_");
            let Some(bare) = name.strip_prefix(PREFIX) else {
                continue;
            };
            found.has_client_token_file |= name == TOKEN_FILE && !value.is_empty();
            if let Some(key) = known.iter().find(|key| variable(key) == name) {
                found.settings.push(((*key).to_owned(), value));
            } else if !NON_KEY_VARIABLES.contains(&bare) && !describes_service(&name, &value) {
                let meant = meant_key(bare);
                found.unknown.push(warn_of(&given, meant.as_deref()));
                if let Some(key) = meant.filter(|key| ESSENTIAL_KEYS.contains(&key.as_str())) {
                    found.misspelt.push((key, given));
                }
            }
        }
        found.settings.sort();
        found.unknown.sort();
        found
    }

    /// Returns the warning for a server that has no token file of its own, if the variable for
    /// clients is set.
    pub(super) fn token_file_warning(&self) -> Option<String> {
        self.has_client_token_file.then(|| {
            format!(
                "{TOKEN_FILE} applies only to client commands, so this server requires no token; \
                 to require one, set {} or --token-file",
                variable("http.token_file")
            )
        })
    }
}

/// Returns the key that an unknown variable resembles. `bare` is its name without the prefix.
fn meant_key(bare: &str) -> Option<String> {
    match bare {
        "PORT" | "HOST" | "ADDRESS" => Some("listen".to_owned()),
        _ => closest(&bare.to_lowercase(), |key| key.replace('.', "_")),
    }
}

fn warn_of(name: &str, meant: Option<&str>) -> String {
    let hint = match meant {
        Some(key) => format!("did you mean {:?}?", variable(key)),
        None => "`ringwood config show` lists all keys".to_owned(),
    };
    format!("ignoring the unknown environment variable {name:?}; {hint}")
}

/// Recognizes `X_SERVICE_HOST`, `X_SERVICE_PORT[_NAME]`, `X_PORT=tcp://…` and `X_PORT_7400_TCP[_…]`,
/// which Kubernetes and Docker links define.
fn describes_service(name: &str, value: &str) -> bool {
    const PROTOCOLS: [&str; 3] = ["TCP", "UDP", "SCTP"];
    let words: Vec<_> = name.split('_').collect();
    let scheme = value.split_once("://").map(|(scheme, _)| scheme);
    let is_protocol = |word: &str| PROTOCOLS.iter().any(|one| one.eq_ignore_ascii_case(word));
    (1..words.len()).any(|at| match words[at..] {
        ["SERVICE", "HOST"] | ["SERVICE", "PORT", ..] => true,
        ["PORT"] => scheme.is_some_and(is_protocol),
        ["PORT", number, protocol, ..] => number.parse::<u16>().is_ok() && is_protocol(protocol),
        _ => false,
    })
}
