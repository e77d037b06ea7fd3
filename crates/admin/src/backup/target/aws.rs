//! Configures the S3 client from the `AWS_*` variables and the files of the AWS command line.
//!
//! The library reads no files, ignores many standard variables, and panics on a value that it cannot
//! put into a header or a URL. This module therefore resolves the settings itself. It either honours
//! or refuses each setting that selects a server, an identity or a trusted certificate. Its errors
//! never repeat a value that may be secret.

mod credentials;
mod endpoint;
mod ini;
mod settings;
#[cfg(test)]
mod tests;

use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey as Key, Checksum};
use object_store::{Certificate, ClientOptions, RetryConfig};

use super::variables::Variables;
use settings::Settings;

/// Returns the builder for a bucket, and adds the credentials in the AWS files to `secrets`.
pub(super) fn builder(
    variables: &Variables,
    bucket: &str,
    mut retry: RetryConfig,
    secrets: &mut Vec<String>,
) -> Result<AmazonS3Builder, String> {
    let settings = Settings::load(variables)?;
    secrets.extend(settings.secrets());
    if let Some(attempts) = settings.get("max_attempts") {
        let retries = attempts
            .parse::<usize>()
            .ok()
            .and_then(|all| all.checked_sub(1));
        retry.max_retries =
            retries.ok_or("AWS_MAX_ATTEMPTS or max_attempts must be a positive number")?;
    }
    Ok(configure(&settings, bucket)?.with_retry(retry))
}

fn configure(settings: &Settings<'_>, bucket: &str) -> Result<AmazonS3Builder, String> {
    let mut builder = AmazonS3Builder::new()
        .with_client_options(trust(settings)?)
        // A denied bulk delete has status 200, and some stores lack that request.
        .with_disable_bulk_delete(true)
        .with_unsigned_payload(settings.flag("s3.payload_signing_enabled")? == Some(false));
    // A bucket with Object Lock rejects an upload without a checksum.
    let checksums = settings.choice(
        "request_checksum_calculation",
        &["when_supported", "when_required"],
    )?;
    if checksums != Some("when_required") {
        builder = builder.with_checksum_algorithm(Checksum::SHA256);
    }
    for (key, value) in settings.variables.options("AWS_") {
        // The other modules decide whether these apply.
        if !matches!(
            key,
            Key::Endpoint | Key::S3Endpoint | Key::StsEndpoint | Key::Token
        ) {
            builder = builder.with_config(key, value);
        }
    }
    let builder = builder
        .with_bucket_name(bucket)
        .with_region(settings.region()?);
    credentials::configure(endpoint::configure(builder, settings, bucket)?, settings)
}

/// Returns the options that trust only the certificates in `ca_bundle`, if it is set.
fn trust(settings: &Settings<'_>) -> Result<ClientOptions, String> {
    let Some(path) = settings.get("ca_bundle") else {
        return Ok(ClientOptions::new());
    };
    let pem = settings::read("the AWS CA bundle", &settings::expand(path))?;
    let certificates = Certificate::from_pem_bundle(&pem).unwrap_or_default();
    if certificates.is_empty() {
        return Err(format!(
            "the AWS CA bundle ({path}) must contain certificates in PEM format"
        ));
    }
    let options = ClientOptions::new().with_no_system_certificates(true);
    Ok(certificates
        .into_iter()
        .fold(options, ClientOptions::with_root_certificate))
}
