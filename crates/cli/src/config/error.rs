//! Configuration errors that name the key and its origin, and suggest a correction for an unknown
//! key.

use std::path::PathBuf;

use figment::error::Kind;

use super::keys::closest;
use super::schema::{Raw, Row};

/// An invalid configuration. The node was not started.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ConfigError {
    /// The key does not exist.
    #[error("unknown key {key:?} in {origin}{suggestion}")]
    UnknownKey {
        /// The key as the user wrote it.
        key: String,
        origin: String,
        /// A hint, including its leading separator.
        suggestion: String,
    },
    /// The value is invalid for its key.
    #[error("{key} in {origin}: {why}")]
    BadValue {
        key: String,
        origin: String,
        why: String,
    },
    /// The configuration file cannot be read or parsed.
    #[error("configuration file {path}: {why}")]
    File { path: PathBuf, why: String },
    /// The argument of `--set` has no `=`.
    #[error("--set {0:?} does not have the form KEY=VALUE")]
    MalformedSet(String),
    /// An error that an ignored environment variable may have caused, with the warnings about them.
    #[error("{error}\nnote: {}", ignored.join("\nnote: "))]
    WithIgnored {
        error: Box<Self>,
        ignored: Vec<String>,
    },
}

/// Converts the first error that figment found.
pub(super) fn explain(error: &figment::Error) -> ConfigError {
    let origin = match error.origins() {
        [only] => only.metadata.name.to_string(),
        _ => "the configuration".to_owned(),
    };
    let path = error.path.join(".");
    let why = match &error.kind {
        Kind::UnknownField(name, _) => {
            let key = if path.is_empty() || path.ends_with(name.as_str()) {
                if path.is_empty() { name.clone() } else { path }
            } else {
                format!("{path}.{name}")
            };
            let suggestion = closest(&key, str::to_owned).map_or_else(
                || "; `ringwood config show` lists all keys".to_owned(),
                |key| format!("; did you mean {key:?}?"),
            );
            return ConfigError::UnknownKey {
                key,
                origin,
                suggestion,
            };
        }
        Kind::InvalidType(found, expected) | Kind::InvalidValue(found, expected) => {
            let expected = match expected.as_str() {
                "u8" | "u32" | "usize" => &whole_number(&path),
                "a boolean" => "true or false",
                other => other,
            };
            format!("found {found}, expected {expected}")
        }
        Kind::UnknownVariant(found, expected) => {
            format!("found {found:?}, expected {}", expected.join(" or "))
        }
        kind => kind.to_string(),
    };
    ConfigError::BadValue {
        key: path,
        origin,
        why,
    }
}

/// Describes the values of a numeric `key`.
fn whole_number(key: &str) -> String {
    let mut defaults = Raw::default();
    let rows = defaults.rows();
    let row = rows.iter().find(|row| row.key == key);
    match row.and_then(Row::valid_values) {
        Some(range) => format!("a whole number ({range})"),
        None => "a whole number".to_owned(),
    }
}
