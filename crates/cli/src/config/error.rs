//! Configuration errors that name the key and its origin, and suggest a correction for an unknown
//! key.

use std::path::{Path, PathBuf};

use figment::error::Kind;

use super::keys::{ENVIRONMENT, PREFIX, keys, origin_of, variable};

/// Minimum similarity, from 0 to 1, for a key to be suggested.
const SIMILARITY_MIN: f64 = 0.75;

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
}

/// Converts the first error that figment found.
pub(super) fn explain(error: &figment::Error) -> ConfigError {
    let origin = error
        .metadata
        .as_ref()
        .map_or_else(|| "the configuration".to_owned(), origin_of);
    let from_environment = origin == ENVIRONMENT;
    let path = error.path.join(".");
    match &error.kind {
        Kind::UnknownField(name, _) => {
            let key = if path.is_empty() || path.ends_with(name.as_str()) {
                if path.is_empty() { name.clone() } else { path }
            } else {
                format!("{path}.{name}")
            };
            let (spell, key): (fn(&str) -> String, _) = match from_environment {
                true => (variable, format!("{PREFIX}{}", key.to_uppercase())),
                false => (str::to_owned, key),
            };
            let suggestion = suggest(&key, spell);
            ConfigError::UnknownKey {
                key,
                origin,
                suggestion,
            }
        }
        kind if path.is_empty()
            && error
                .metadata
                .as_ref()
                .is_some_and(|from| from.source.is_some()) =>
        {
            let path = error
                .metadata
                .as_ref()
                .and_then(|from| from.source.as_ref()?.file_path());
            ConfigError::File {
                path: path.unwrap_or(Path::new("?")).to_owned(),
                why: kind.to_string(),
            }
        }
        kind => ConfigError::BadValue {
            key: path,
            origin,
            why: kind.to_string(),
        },
    }
}

/// Suggests the known key closest to `wrong`, which may lack its section.
fn suggest(wrong: &str, spell: fn(&str) -> String) -> String {
    let similarity = |key: &str| {
        let bare = key.rsplit('.').next().unwrap_or(key);
        let wrong_bare = wrong.rsplit('.').next().unwrap_or(wrong);
        strsim::normalized_damerau_levenshtein(&spell(key), wrong)
            .max(strsim::normalized_damerau_levenshtein(bare, wrong_bare))
    };
    let all = keys().into_iter().map(|key| (similarity(&key), key));
    let best = all
        .max_by(|a, b| a.0.total_cmp(&b.0))
        .filter(|(similarity, _)| *similarity >= SIMILARITY_MIN);
    best.map_or_else(
        || "; `ringwood config show` lists all keys".to_owned(),
        |(_, key)| format!("; did you mean {:?}?", spell(&key)),
    )
}
