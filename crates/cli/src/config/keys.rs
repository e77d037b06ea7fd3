//! Lists the configuration keys, maps them to environment variables, and interprets text as the
//! type of its key.

use figment::value::Value;

pub(super) use super::schema::Kind;
use super::schema::{Raw, Row};

pub(super) const PREFIX: &str = "RINGWOOD_";
/// Minimum similarity, from 0 to 1, for a key to be suggested.
const SIMILARITY_MIN: f64 = 0.75;

impl Kind {
    pub(super) fn of(key: &str) -> Self {
        let mut defaults = Raw::default();
        let rows = defaults.rows();
        let row = rows.iter().find(|row| row.key == key);
        row.map_or(Self::Other, Row::kind)
    }

    /// Interprets the text of a variable or of `--set`. Text that does not fit the type is returned
    /// as it is, and is reported when the configuration is deserialized.
    pub(super) fn interpret(self, text: &str) -> Value {
        let text = text.trim();
        let Ok(guessed) = text.parse::<Value>();
        let text = match &guessed {
            Value::String(_, unquoted) if text.starts_with('"') => unquoted.as_str(),
            _ => text,
        };
        match self {
            Self::Switch => match text.to_ascii_lowercase().as_str() {
                "true" | "1" | "yes" | "on" => true.into(),
                "false" | "0" | "no" | "off" | "" => false.into(),
                _ => text.into(),
            },
            Self::Count => {
                let number = text.replace('_', "").parse::<i64>();
                number.map_or_else(|_| text.into(), Value::from)
            }
            Self::List if guessed.as_array().is_some() => guessed.clone(),
            Self::Other => guessed.clone(),
            Self::Text | Self::List | Self::Quantity => text.into(),
        }
    }
}

/// Returns the default configuration as a tree of values.
pub(super) fn defaults() -> Value {
    Value::serialize(Raw::default()).expect("the configuration is serializable")
}

/// Returns all keys in dotted form, such as `limits.value_len`.
pub(super) fn keys() -> Vec<String> {
    let mut keys = Vec::new();
    flatten("", &defaults(), &mut |key, _| keys.push(key.to_owned()));
    keys
}

pub(super) fn flatten(prefix: &str, value: &Value, visit: &mut impl FnMut(&str, &Value)) {
    match value {
        Value::Dict(_, dict) => {
            for (name, value) in dict {
                let key = if prefix.is_empty() {
                    name.clone()
                } else {
                    format!("{prefix}.{name}")
                };
                flatten(&key, value, visit);
            }
        }
        _ => visit(prefix, value),
    }
}

/// Returns the key closest to `wrong`, which may lack its section. `spell` writes a key in the
/// notation of `wrong`.
pub(super) fn closest(wrong: &str, spell: fn(&str) -> String) -> Option<String> {
    let similarity = |key: &str| {
        let bare = key.rsplit('.').next().unwrap_or(key);
        let wrong_bare = wrong.rsplit('.').next().unwrap_or(wrong);
        strsim::normalized_damerau_levenshtein(&spell(key), wrong)
            .max(strsim::normalized_damerau_levenshtein(bare, wrong_bare))
    };
    let all = keys().into_iter().map(|key| (similarity(&key), key));
    let (similarity, key) = all.max_by(|a, b| a.0.total_cmp(&b.0))?;
    (similarity >= SIMILARITY_MIN).then_some(key)
}

pub(super) fn variable(key: &str) -> String {
    format!("{PREFIX}{}", key.replace('.', "_").to_uppercase())
}
