//! Selects the source of credentials: the variables, the profile, the container, or the instance.
//!
//! The library falls back to the role of the instance when a source is incomplete or unknown to it.
//! The node would then act under another identity, so such a source is refused.

use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey as Key};

use super::endpoint;
use super::settings::Settings;

/// The settings of a profile that select a source which the library lacks.
const UNSUPPORTED_SOURCES: [&str; 5] = [
    "role_arn",
    "credential_process",
    "sso_session",
    "sso_start_url",
    "login_session",
];
const KEY_ID: &str = "aws_access_key_id";
const SECRET_KEY: &str = "aws_secret_access_key";
/// The names of the session token, as a setting or, in upper case, as a variable.
const TOKEN_NAMES: [&str; 3] = ["aws_session_token", "aws_security_token", "aws_token"];

/// Sets the credentials. `builder` already has the variables that the library knows.
pub(super) fn configure(
    builder: AmazonS3Builder,
    settings: &Settings<'_>,
) -> Result<AmazonS3Builder, String> {
    let variable = |name: &str| settings.variables.get(&name.to_uppercase());
    if variable(KEY_ID).or(variable(SECRET_KEY)).is_some() {
        return with_keys(builder, variable);
    }
    if let Some(file) = settings.get("web_identity_token_file") {
        return with_web_identity(builder, settings, file);
    }
    if let Some(name) = UNSUPPORTED_SOURCES
        .into_iter()
        .find(|name| settings.profile(name).is_some())
    {
        return Err(format!(
            "the AWS profile uses {name}, which is not supported; use access keys, a web identity or \
             the role of the instance"
        ));
    }
    let mut sections = settings.sections.iter();
    match sections.find(|one| one.contains_key(KEY_ID) || one.contains_key(SECRET_KEY)) {
        Some(section) => with_keys(builder, |name| section.get(name).map(String::as_str)),
        None if endpoint::is_on(&builder, Key::SkipSignature) => Ok(builder),
        None => with_role_of_machine(builder, settings),
    }
}

/// Takes the keys and their token from one place, because a token is valid only with its own keys.
fn with_keys<'a>(
    builder: AmazonS3Builder,
    get: impl Fn(&str) -> Option<&'a str>,
) -> Result<AmazonS3Builder, String> {
    for name in [KEY_ID].into_iter().chain(TOKEN_NAMES) {
        if get(name).is_some_and(|value| !value.chars().all(|one| one.is_ascii_graphic())) {
            return Err(format!(
                "{} contains a space or another invalid character",
                name.to_uppercase()
            ));
        }
    }
    let (Some(id), Some(secret)) = (get(KEY_ID), get(SECRET_KEY)) else {
        return Err("AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY must be set together, either as variables or in one file".to_owned());
    };
    let builder = builder
        .with_access_key_id(id)
        .with_secret_access_key(secret);
    Ok(match TOKEN_NAMES.into_iter().find_map(get) {
        Some(token) => builder.with_token(token),
        None => builder,
    })
}

fn with_web_identity(
    mut builder: AmazonS3Builder,
    settings: &Settings<'_>,
    file: &str,
) -> Result<AmazonS3Builder, String> {
    let role = settings
        .get("role_arn")
        .ok_or("a web identity needs AWS_ROLE_ARN, or role_arn in the profile")?;
    if let Some(name) = settings.get("role_session_name") {
        builder = builder.with_config(Key::RoleSessionName, name);
    }
    Ok(builder
        .with_config(Key::WebIdentityTokenFile, file)
        .with_config(Key::RoleArn, role)
        .with_config(Key::StsEndpoint, endpoint::sts(settings)?))
}

/// Selects the role of the container if there is one, and otherwise that of the instance.
fn with_role_of_machine(
    mut builder: AmazonS3Builder,
    settings: &Settings<'_>,
) -> Result<AmazonS3Builder, String> {
    let is_set = |name| settings.variables.get(name).is_some();
    if is_set("AWS_ROLE_ARN") {
        return Err("AWS_ROLE_ARN needs AWS_WEB_IDENTITY_TOKEN_FILE".to_owned());
    }
    if is_set("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI") {
        return Ok(builder);
    }
    if is_set("AWS_CONTAINER_CREDENTIALS_FULL_URI") {
        return match is_set("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE") {
            true => Ok(builder),
            false => Err("AWS_CONTAINER_CREDENTIALS_FULL_URI is supported only with AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE".to_owned()),
        };
    }
    if settings.flag("ec2_metadata_disabled")? == Some(true) {
        return Err("no credentials are configured, and AWS_EC2_METADATA_DISABLED forbids using those of the instance".to_owned());
    }
    if settings.flag("ec2_metadata_v1_disabled")? == Some(true) {
        builder = builder.with_config(Key::ImdsV1Fallback, "false");
    }
    for name in ["metadata_endpoint", "ec2_metadata_service_endpoint"] {
        if let Some(url) = settings.get(name) {
            return Ok(
                builder.with_metadata_endpoint(endpoint::parse(&settings.source(name), url)?)
            );
        }
    }
    Ok(
        match settings.choice("ec2_metadata_service_endpoint_mode", &["IPv4", "IPv6"])? {
            Some("IPv6") => builder.with_metadata_endpoint("http://[fd00:ec2::254]"),
            _ => builder,
        },
    )
}
