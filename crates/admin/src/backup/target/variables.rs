//! The environment variables that configure the object stores.

use std::collections::BTreeMap;
use std::env;
use std::str::FromStr;

/// Variables with trimmed values, because one that was filled from a file often ends in a line
/// break. An empty variable counts as unset.
pub(super) struct Variables(BTreeMap<String, String>);

impl Variables {
    pub(super) fn of_process() -> Self {
        Self::new(env::vars_os().filter_map(|(name, value)| {
            Some((name.into_string().ok()?, value.into_string().ok()?))
        }))
    }

    pub(super) fn new<T: AsRef<str>>(variables: impl IntoIterator<Item = (T, T)>) -> Self {
        let trim =
            |(name, value): (T, T)| (name.as_ref().to_owned(), value.as_ref().trim().to_owned());
        Self(
            variables
                .into_iter()
                .map(trim)
                .filter(|(_, value)| !value.is_empty())
                .collect(),
        )
    }

    pub(super) fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    /// Returns the variables with this prefix that are configuration keys of the library.
    pub(super) fn options<K: FromStr>(&self, prefix: &str) -> Vec<(K, &str)> {
        let all = self.0.iter().filter(|(name, _)| name.starts_with(prefix));
        all.filter_map(|(name, value)| Some((name.to_lowercase().parse().ok()?, value.as_str())))
            .collect()
    }

    /// Returns the values that no error may reveal.
    pub(super) fn secrets(&self) -> Vec<String> {
        let is_secret = |name: &str| {
            let has = |words: &[&str]| words.iter().any(|word| name.contains(word));
            has(&["AWS_", "AZURE_", "GOOGLE_"])
                && has(&["KEY", "SECRET", "TOKEN"])
                && !has(&["_FILE"])
        };
        let secrets = self.0.iter().filter(|(name, _)| is_secret(name));
        secrets.map(|(_, value)| value.clone()).collect()
    }
}
