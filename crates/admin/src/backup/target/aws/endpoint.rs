//! Selects the endpoints of S3 and STS: a configured URL, or the AWS host for the region.

use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey as Key};
use url::Url;

use super::settings::Settings;

/// The AWS partitions: the prefix of their regions, their domain, and their dual-stack domain.
const PARTITIONS: [(&str, &str, &str); 6] = [
    ("cn-", "amazonaws.com.cn", "api.amazonwebservices.com.cn"),
    ("eusc-", "amazonaws.eu", "api.amazonwebservices.eu"),
    ("us-iso-", "c2s.ic.gov", "api.aws.ic.gov"),
    ("us-isob-", "sc2s.sgov.gov", "api.aws.scloud"),
    ("us-isof-", "csp.hci.ic.gov", "api.aws.hci.ic.gov"),
    ("eu-isoe-", "cloud.adc-e.uk", "api.cloud-aws.adc-e.uk"),
];

/// Sets the endpoint and the addressing style of S3.
pub(super) fn configure(
    builder: AmazonS3Builder,
    settings: &Settings<'_>,
    bucket: &str,
) -> Result<AmazonS3Builder, String> {
    let variant = Variant::of(settings)?;
    let style = settings.choice("s3.addressing_style", &["auto", "path", "virtual"])?;
    // With this option of the library, a configured URL already contains the bucket.
    let has_bucket = is_on(&builder, Key::VirtualHostedStyleRequest);
    let (configured, is_express) = (configured(settings, "s3")?, is_on(&builder, Key::S3Express));
    if (configured.is_some() || is_express) && variant != Variant::default() {
        return Err(
            "a custom endpoint or S3 Express cannot be combined with use_fips_endpoint, \
                    use_dualstack_endpoint or use_accelerate_endpoint"
                .to_owned(),
        );
    }
    if variant.is_accelerated && (variant.is_fips || style == Some("path")) {
        return Err("use_accelerate_endpoint cannot be combined with use_fips_endpoint or path-style addressing".to_owned());
    }
    let prefers_virtual = variant.is_fips || variant.is_accelerated;
    let is_virtual =
        has_bucket || style == Some("virtual") || (prefers_virtual && style != Some("path"));
    let (mut url, needs_bucket) = match configured {
        Some(url) => (url, is_virtual && !has_bucket),
        None if is_express => return Ok(builder),
        None => (variant.s3_url(settings.region()?), is_virtual),
    };
    if needs_bucket {
        url = url.replacen("://", &format!("://{bucket}."), 1);
        Url::parse(&url)
            .map_err(|_| "addressing_style = virtual needs an endpoint with a host name")?;
    }
    // An operator who configures an `http://` endpoint has chosen an unencrypted connection.
    let builder = builder.with_allow_http(url.starts_with("http://"));
    Ok(builder
        .with_virtual_hosted_style_request(is_virtual)
        .with_config(Key::S3Endpoint, url))
}

/// Returns the URL at which a web identity is exchanged for credentials.
pub(super) fn sts(settings: &Settings<'_>) -> Result<String, String> {
    if let Some(url) = configured(settings, "sts")? {
        return match url.starts_with("https://") {
            true => Ok(url),
            false => Err(
                "a web identity needs an https:// endpoint; set AWS_ENDPOINT_URL_STS".to_owned(),
            ),
        };
    }
    let region = settings.region()?;
    let is_fips = settings.flag("use_fips_endpoint")? == Some(true);
    let is_dual_stack = settings.flag("use_dualstack_endpoint")? == Some(true);
    if settings.choice("sts_regional_endpoints", &["regional", "legacy"])? == Some("legacy") {
        return Err("sts_regional_endpoints = legacy is not supported; remove it, or set AWS_ENDPOINT_URL_STS".to_owned());
    }
    // The ordinary endpoints of GovCloud are its FIPS endpoints.
    let has_suffix = is_fips && (is_dual_stack || !region.starts_with("us-gov-"));
    let service = if has_suffix { "sts-fips" } else { "sts" };
    let (domain, dual_stack_domain) = domains(region);
    let domain = if is_dual_stack {
        dual_stack_domain
    } else {
        domain
    };
    Ok(format!("https://{service}.{region}.{domain}"))
}

/// Returns the configured URL of a service. A variable overrides the profile, and within each, the
/// URL of the service overrides the general one.
fn configured(settings: &Settings<'_>, service: &str) -> Result<Option<String>, String> {
    if settings.flag("ignore_configured_endpoint_urls")? == Some(true) {
        return Ok(None);
    }
    let specific = format!("AWS_ENDPOINT_URL_{}", service.to_uppercase());
    let library_name = (service == "s3").then_some("AWS_ENDPOINT");
    for name in [&*specific, "AWS_ENDPOINT_URL"]
        .into_iter()
        .chain(library_name)
    {
        if let Some(url) = settings.variables.get(name) {
            return parse(name, url).map(Some);
        }
    }
    let nested = format!("{service}.endpoint_url");
    let url = settings.services.get(&nested).map(String::as_str);
    let url = url
        .or(settings.profile(&nested))
        .or(settings.profile("endpoint_url"));
    url.map(|url| parse("endpoint_url in the AWS profile", url))
        .transpose()
}

/// Checks and normalizes a URL. It must have no user, because the HTTP client logs that part.
pub(super) fn parse(source: &str, text: &str) -> Result<String, String> {
    let is_plain = |one: char| one.is_ascii_alphanumeric() || "-._~:/[]%".contains(one);
    let url = Url::parse(text).ok().filter(|url| {
        matches!(url.scheme(), "http" | "https") && url.as_str().chars().all(is_plain)
    });
    let url = url.ok_or_else(|| {
        format!("{source} must have the form https://HOST[:PORT] or http://HOST[:PORT], without a user or a query")
    })?;
    Ok(url.as_str().trim_end_matches('/').to_owned())
}

/// Returns whether a boolean option of the library is on.
pub(super) fn is_on(builder: &AmazonS3Builder, key: Key) -> bool {
    let value = builder.get_config_value(&key).unwrap_or_default();
    ["1", "true", "on", "yes", "y"].contains(&&*value.to_lowercase())
}

/// Returns the domain and the dual-stack domain of a region.
fn domains(region: &str) -> (&'static str, &'static str) {
    let partition = PARTITIONS
        .into_iter()
        .find(|(prefix, ..)| region.starts_with(prefix));
    partition.map_or(("amazonaws.com", "api.aws"), |(_, plain, dual)| {
        (plain, dual)
    })
}

/// The settings that choose among the S3 hosts of a region.
#[derive(Default, PartialEq, Eq)]
struct Variant {
    is_fips: bool,
    is_dual_stack: bool,
    is_accelerated: bool,
}

impl Variant {
    fn of(settings: &Settings<'_>) -> Result<Self, String> {
        let dual_stack = settings.flag("s3.use_dualstack_endpoint")?;
        Ok(Self {
            is_fips: settings.flag("use_fips_endpoint")? == Some(true),
            is_dual_stack: dual_stack.or(settings.flag("use_dualstack_endpoint")?) == Some(true),
            is_accelerated: settings.flag("s3.use_accelerate_endpoint")? == Some(true),
        })
    }

    fn s3_url(&self, region: &str) -> String {
        let (domain, _) = domains(region);
        let stack = if self.is_dual_stack { ".dualstack" } else { "" };
        match (self.is_accelerated, self.is_fips) {
            (true, _) => format!("https://s3-accelerate{stack}.{domain}"),
            (_, true) => format!("https://s3-fips{stack}.{region}.{domain}"),
            _ => format!("https://s3{stack}.{region}.{domain}"),
        }
    }
}
