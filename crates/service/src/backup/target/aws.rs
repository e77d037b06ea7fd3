//! Configures the S3 client from the `AWS_*` variables and the files of the AWS command line.
//!
//! The library reads no files, and panics on a value that it cannot put into a header or a URL.
//! This module therefore collects and checks the settings itself. Its errors never repeat a value.

use std::path::PathBuf;
use std::{env, fs};

use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey as Key};
use url::Url;

/// The entries of a profile that select a source of credentials which the library lacks.
const UNSUPPORTED_SOURCES: [&str; 4] = [
    "role_arn",
    "credential_process",
    "sso_session",
    "sso_start_url",
];

/// Lowercase names with their values.
type Entries = Vec<(String, String)>;

/// Returns the builder for this node, and adds the credentials in its files to `secrets`.
pub(super) fn builder(secrets: &mut Vec<String>) -> Result<AmazonS3Builder, String> {
    let variables = env::vars_os().filter_map(|(name, value)| {
        let name = name.to_str().filter(|name| name.starts_with("AWS_"))?;
        Some(entry(name, value.to_str()?))
    });
    let profile = profile()?;
    let credentials = profile.iter().filter(|(name, _)| name.starts_with("aws_"));
    secrets.extend(credentials.map(|(_, value)| value.clone()));
    configure(variables.collect(), profile)
}

/// Combines the settings. A variable overrides the profile, and an empty value counts as unset.
fn configure(variables: Entries, profile: Entries) -> Result<AmazonS3Builder, String> {
    // A denied bulk delete has status 200, and some stores lack that request.
    let mut builder = AmazonS3Builder::new().with_disable_bulk_delete(true);
    let is_set = |(_, value): &(String, String)| !value.is_empty();
    for (name, value) in variables.into_iter().filter(is_set) {
        if let Ok(key) = name.parse() {
            builder = builder.with_config(key, value);
        }
    }
    let has_credentials = [Key::AccessKeyId, Key::WebIdentityTokenFile]
        .iter()
        .any(|key| builder.get_config_value(key).is_some());
    for (name, value) in profile.into_iter().filter(is_set) {
        let key = match &*name {
            "region" => Key::Region,
            "endpoint_url" => Key::Endpoint,
            _ if has_credentials => continue,
            "aws_access_key_id" => Key::AccessKeyId,
            "aws_secret_access_key" => Key::SecretAccessKey,
            "aws_session_token" => Key::Token,
            // Ignoring the entry would make the node act under another identity.
            name if UNSUPPORTED_SOURCES.contains(&name) => {
                return Err(format!(
                    "the AWS profile uses {name}, which is not supported; use access keys, a web \
                     identity or the role of the instance"
                ));
            }
            _ => continue,
        };
        if builder.get_config_value(&key).is_none() {
            builder = builder.with_config(key, value);
        }
    }
    check_headers(&builder)?;
    let mut endpoints = [Key::S3Endpoint, Key::Endpoint].into_iter();
    let Some(endpoint) = endpoints.find_map(|key| builder.get_config_value(&key)) else {
        return Ok(builder);
    };
    // An operator who configures an `http://` endpoint has chosen an unencrypted connection.
    let endpoint = parse_endpoint(&endpoint)?;
    let builder = builder.with_allow_http(endpoint.scheme() == "http");
    Ok(builder.with_config(Key::S3Endpoint, endpoint.as_str().trim_end_matches('/')))
}

/// Checks the settings that become part of a header. The region is also part of a host name.
fn check_headers(builder: &AmazonS3Builder) -> Result<(), String> {
    let is_allowed = |key: Key, one: char| match key {
        Key::Region => one.is_ascii_alphanumeric() || "-_.".contains(one),
        _ => one.is_ascii_graphic(),
    };
    for key in [Key::AccessKeyId, Key::Token, Key::Region] {
        let value = builder.get_config_value(&key).unwrap_or_default();
        if !value.chars().all(|one| is_allowed(key, one)) {
            let name = key.as_ref().to_uppercase();
            return Err(format!(
                "{name} contains a space or another invalid character"
            ));
        }
    }
    Ok(())
}

/// Parses an endpoint. It must have no user, because the HTTP client logs that part of a URL.
fn parse_endpoint(text: &str) -> Result<Url, String> {
    let is_plain = |one: char| one.is_ascii_alphanumeric() || "-._~:/[]%".contains(one);
    let url = Url::parse(text).ok().filter(|url| {
        matches!(url.scheme(), "http" | "https") && url.as_str().chars().all(is_plain)
    });
    url.ok_or_else(|| {
        "AWS_ENDPOINT_URL must have the form https://HOST[:PORT] or http://HOST[:PORT], without a \
         user or a query"
            .to_owned()
    })
}

/// Reads the selected profile: first from the credentials file, then from the configuration file.
fn profile() -> Result<Entries, String> {
    let selected = env::var("AWS_PROFILE").ok().filter(|name| !name.is_empty());
    let name = selected.as_deref().unwrap_or("default");
    let config_section = match name {
        "default" => name.to_owned(),
        _ => format!("profile {name}"),
    };
    let credentials = read_file("AWS_SHARED_CREDENTIALS_FILE", "credentials")?;
    let config = read_file("AWS_CONFIG_FILE", "config")?;
    let mut entries = ini_section(&credentials, name);
    entries.extend(ini_section(&config, &config_section));
    if selected.is_some() && entries.is_empty() {
        return Err(format!(
            "AWS_PROFILE names the profile {name:?}, which is in no AWS file"
        ));
    }
    Ok(entries)
}

/// Reads the file that `variable` names, or else the one in `~/.aws`, which may be missing.
#[expect(
    clippy::disallowed_methods,
    reason = "the file is not part of the store"
)]
fn read_file(variable: &str, default: &str) -> Result<String, String> {
    let text = |bytes: Vec<u8>| String::from_utf8_lossy(&bytes).into_owned();
    let path = env::var_os(variable).filter(|path| !path.is_empty());
    let Some(path) = path.map(PathBuf::from) else {
        let path = env::home_dir().map(|home| home.join(".aws").join(default));
        let bytes = path.and_then(|path| fs::read(path).ok());
        return Ok(bytes.map(text).unwrap_or_default());
    };
    let read = fs::read(&path).map(text);
    read.map_err(|error| format!("cannot read {variable} ({}): {error}", path.display()))
}

/// Returns the keys and values of one section of an INI file.
fn ini_section(text: &str, section: &str) -> Entries {
    let lines = text.trim_start_matches('\u{feff}').lines().map(str::trim);
    let is_header = |line: &str| {
        let name = line.strip_prefix('[').and_then(|rest| rest.split_once(']'));
        name.is_some_and(|(name, _)| name.trim() == section)
    };
    let lines = lines.skip_while(|line| !is_header(line)).skip(1);
    let lines = lines.take_while(|line| !line.starts_with('['));
    let entries = lines.filter(|line| !line.starts_with(['#', ';']));
    let entries = entries.filter_map(|line| line.split_once('='));
    Vec::from_iter(entries.map(|(name, value)| entry(name, value)))
}

/// Normalizes a setting. A variable that was filled from a file often ends in a line break.
fn entry(name: &str, value: &str) -> (String, String) {
    (name.trim().to_lowercase(), value.trim().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entries(settings: &[(&str, &str)]) -> Entries {
        Vec::from_iter(settings.iter().map(|(name, value)| entry(name, value)))
    }

    #[test]
    fn one_profile_is_read_from_a_file_saved_on_windows() {
        let text = "\u{feff}[other]\r\nregion=a\r\n[ default ]\r\n# region = b\r\nRegion = c=d \r\n[last]\r\nregion=e";
        assert_eq!(ini_section(text, "default"), entries(&[("region", "c=d")]));
        assert_eq!(ini_section(text, "missing"), []);
    }

    #[test]
    fn variables_override_the_profile_unless_they_are_empty() {
        let variables = entries(&[("AWS_ACCESS_KEY_ID", ""), ("AWS_REGION", "one\n")]);
        let profile = entries(&[("aws_access_key_id", "key"), ("region", "other")]);
        let builder = configure(variables, profile).unwrap();
        assert_eq!(builder.get_config_value(&Key::AccessKeyId).unwrap(), "key");
        assert_eq!(builder.get_config_value(&Key::Region).unwrap(), "one");
    }

    #[test]
    fn unusable_values_are_refused_without_being_repeated() {
        for setting in [
            ("AWS_ACCESS_KEY_ID", "hunter2\nmore"),
            ("AWS_SESSION_TOKEN", "hunter2\nmore"),
            ("AWS_REGION", "hunter2 # a comment"),
            ("AWS_ENDPOINT_URL", "hunter2:9000"),
            ("AWS_ENDPOINT_URL", "http://hunter2 more"),
            ("AWS_ENDPOINT_URL", "http://user:hunter2@127.0.0.1"),
            ("AWS_ENDPOINT_URL", "http://127.0.0.1/?sig=hunter2"),
        ] {
            let error = configure(entries(&[setting]), Vec::new()).unwrap_err();
            assert!(error.starts_with(setting.0), "{error}");
            assert!(!error.contains("hunter2"), "{error}");
        }
    }

    #[test]
    fn profile_that_assumes_a_role_is_refused_unless_the_variables_have_keys() {
        let profile = || entries(&[("role_arn", "arn:aws:iam::1:role/backup")]);
        let error = configure(Vec::new(), profile()).unwrap_err();
        assert!(error.contains("role_arn"), "{error}");
        configure(entries(&[("AWS_ACCESS_KEY_ID", "key")]), profile()).unwrap();
    }
}
