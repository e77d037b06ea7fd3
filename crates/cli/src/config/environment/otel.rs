//! Applies the standard `OTEL_*` variables to the export of spans.
//!
//! A platform often sets these variables for all programs, so an unusable one causes a warning and
//! never an error. Each variable is removed when it takes effect, and the remaining ones are reported.
//! No message contains a value, because headers and URLs may hold credentials.

use std::collections::BTreeMap;
use std::fmt;
use std::path::Path;
use std::time::Duration;

use percent_encoding::percent_decode_str;
use ringwood_service::trace::{OtlpEndpoint, OtlpOptions, Sampler, TraceConfig};

use crate::config::pem_file;

/// The prefixes of the variables that concern this program. Others are for particular languages.
const PREFIXES: [&str; 12] = [
    "OTEL_ATTRIBUTE_",
    "OTEL_BSP_",
    "OTEL_CONFIG_",
    "OTEL_EXPORTER_",
    "OTEL_LOGS_EXPORTER",
    "OTEL_METRICS_EXPORTER",
    "OTEL_PROPAGATORS",
    "OTEL_RESOURCE_ATTRIBUTES",
    "OTEL_SDK_",
    "OTEL_SERVICE_NAME",
    "OTEL_SPAN_",
    "OTEL_TRACES_",
];
const ENDPOINT: &str = "OTEL_EXPORTER_OTLP_ENDPOINT";
const TRACES_ENDPOINT: &str = "OTEL_EXPORTER_OTLP_TRACES_ENDPOINT";
const PAIRS: &str = "expected NAME=VALUE pairs, separated by commas";
const BOOLEAN: &str = "expected true or false";

/// The `OTEL_*` variables that have not been applied yet.
#[derive(Clone, Default)]
pub(in crate::config) struct OtelVariables {
    values: BTreeMap<String, String>,
    warnings: Vec<String>,
}

impl OtelVariables {
    /// Keeps a variable if it is relevant. By the standard, an empty variable is unset.
    pub(super) fn add(&mut self, name: &str, value: &str) {
        if PREFIXES.iter().any(|prefix| name.starts_with(prefix)) && !value.trim().is_empty() {
            self.values.insert(name.to_owned(), value.trim().to_owned());
        }
    }

    /// Completes `config`, and returns the warnings. `own_url` is `tracing.otlp_endpoint`, and
    /// `has_own_rate` states whether `tracing.sample_one_in` is set. Both keys have precedence.
    pub(in crate::config) fn apply(
        mut self,
        config: &mut TraceConfig,
        own_url: Option<&str>,
        has_own_rate: bool,
    ) -> Vec<String> {
        let wants_export = self.take("OTEL_TRACES_EXPORTER", "expected otlp or none", |text| {
            (lists(text, "otlp") || lists(text, "none")).then(|| lists(text, "otlp"))
        });
        let is_off = self.take("OTEL_SDK_DISABLED", BOOLEAN, boolean) == Some(true)
            || wants_export == Some(false);
        if is_off {
            if own_url.is_some() {
                self.warnings.push("the OTEL_* variables turn the export off, but tracing.otlp_endpoint has precedence".to_owned());
            }
            return self.warnings;
        }
        for (name, supported, why) in [
            ("OTEL_METRICS_EXPORTER", "none", "scrape /metrics instead"),
            ("OTEL_LOGS_EXPORTER", "none", "the log goes to stderr"),
            (
                "OTEL_PROPAGATORS",
                "tracecontext",
                "only tracecontext is supported",
            ),
        ] {
            self.take(name, why, |text| lists(text, supported).then_some(()));
        }
        let has_url = [ENDPOINT, TRACES_ENDPOINT]
            .iter()
            .any(|name| self.values.contains_key(*name));
        if own_url.is_some() && has_url {
            // The headers are meant for the other collector.
            self.ignore("OTEL_EXPORTER_", "tracing.otlp_endpoint has precedence");
        } else if own_url.is_some() || has_url || wants_export.is_some() {
            match self.endpoint(own_url) {
                Ok(endpoint) => config.otlp_endpoint = Some(endpoint),
                Err(why) => self.warnings.push(format!(
                    "ignoring all OTEL_EXPORTER_OTLP_* variables: {why}"
                )),
            }
        }
        if config.otlp_endpoint.is_none() {
            self.ignore("", &format!("no spans are exported without {ENDPOINT}"));
        } else if has_own_rate {
            self.ignore(
                "OTEL_TRACES_SAMPLER",
                "tracing.sample_one_in has precedence",
            );
        }
        config.sampler = self.sampler();
        let attributes = self.take("OTEL_RESOURCE_ATTRIBUTES", PAIRS, pairs);
        config.resource.extend(attributes.unwrap_or_default());
        if let Some(name) = self.values.remove("OTEL_SERVICE_NAME") {
            config.resource.insert("service.name".into(), name);
        }
        self.ignore("", "not supported with these settings");
        self.warnings
    }

    fn endpoint(&mut self, own_url: Option<&str>) -> Result<OtlpEndpoint, String> {
        let mut options = self.options()?;
        if let Some(url) = own_url {
            return OtlpEndpoint::new(url, &options);
        }
        options.is_exact_url = true;
        let protocol = self.take_option(
            "PROTOCOL",
            "expected grpc or http/protobuf; using http/protobuf",
            |text| {
                (lists(text, "grpc") || lists(text, "http/protobuf")).then(|| lists(text, "grpc"))
            },
        );
        options.is_grpc = protocol == Some(true);
        let mut url = match (
            self.values.remove(TRACES_ENDPOINT),
            self.values.remove(ENDPOINT),
        ) {
            (Some(url), _) => url,
            (None, Some(base)) => format!("{}/v1/traces", base.trim_end_matches('/')),
            (None, None) if options.is_grpc => "http://localhost:4317".into(),
            (None, None) => "http://localhost:4318/v1/traces".into(),
        };
        let is_insecure = self.take_option("INSECURE", BOOLEAN, boolean) == Some(true);
        if options.is_grpc && !url.contains("://") {
            url.insert_str(0, if is_insecure { "http://" } else { "https://" });
        }
        OtlpEndpoint::new(&url, &options)
    }

    fn options(&mut self) -> Result<OtlpOptions, String> {
        self.take_option("COMPRESSION", "spans are sent uncompressed", |text| {
            lists(text, "none").then_some(())
        });
        let millis = |text: &str| text.parse().ok().map(Duration::from_millis);
        Ok(OtlpOptions {
            headers: self
                .take_option("HEADERS", PAIRS, pairs)
                .unwrap_or_default(),
            timeout: self.take_option("TIMEOUT", "expected milliseconds", millis),
            authorities: self.pem("CERTIFICATE")?,
            identity: match (self.pem("CLIENT_CERTIFICATE")?, self.pem("CLIENT_KEY")?) {
                (Some(certificate), Some(key)) => Some(format!("{certificate}\n{key}")),
                (None, None) => None,
                _ => return Err("mutual TLS needs both CLIENT_CERTIFICATE and CLIENT_KEY".into()),
            },
            ..OtlpOptions::default()
        })
    }

    fn pem(&mut self, option: &str) -> Result<Option<String>, String> {
        let read = self.take_option(option, "", |path| Some(pem_file::read(Path::new(path))));
        read.transpose().map_err(|why| format!("{option}: {why}"))
    }

    fn sampler(&mut self) -> Option<Sampler> {
        let expected =
            "expected always_on, always_off or traceidratio, optionally after parentbased_";
        let (follows_parent, ratio) = self.take("OTEL_TRACES_SAMPLER", expected, |text| {
            let text = text.to_ascii_lowercase();
            let root = text.strip_prefix("parentbased_");
            let ratio = match root.unwrap_or(&text) {
                "always_on" => Some(1.0),
                "always_off" => Some(0.0),
                "traceidratio" => None,
                _ => return None,
            };
            Some((root.is_some(), ratio))
        })?;
        let parse = |text: &str| {
            text.parse::<f64>()
                .ok()
                .filter(|ratio| (0.0..=1.0).contains(ratio))
        };
        let ratio = ratio
            .or_else(|| self.take("OTEL_TRACES_SAMPLER_ARG", "expected 0 to 1; using 1", parse));
        Some(Sampler {
            ratio: ratio.unwrap_or(1.0),
            follows_parent,
        })
    }

    /// Takes an option of the exporter. Its variable for traces has precedence over the general one.
    fn take_option<T>(
        &mut self,
        option: &str,
        why: &str,
        parse: impl Fn(&str) -> Option<T>,
    ) -> Option<T> {
        let general = self.take(&format!("OTEL_EXPORTER_OTLP_{option}"), why, &parse);
        self.take(&format!("OTEL_EXPORTER_OTLP_TRACES_{option}"), why, &parse)
            .or(general)
    }

    /// Takes a variable, and warns with `why` if `parse` rejects it.
    fn take<T>(&mut self, name: &str, why: &str, parse: impl Fn(&str) -> Option<T>) -> Option<T> {
        let parsed = parse(&self.values.remove(name)?);
        if parsed.is_none() {
            self.warnings.push(format!("ignoring {name}: {why}"));
        }
        parsed
    }

    /// Drops the variables whose names start with `prefix`, with one warning.
    fn ignore(&mut self, prefix: &str, why: &str) {
        let dropped = self
            .values
            .extract_if(.., |name, _| name.starts_with(prefix));
        let names = Vec::from_iter(dropped.map(|(name, _)| name));
        if !names.is_empty() {
            self.warnings
                .push(format!("ignoring {}: {why}", names.join(", ")));
        }
    }
}

impl fmt::Debug for OtelVariables {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.values.keys()).finish()
    }
}

fn boolean(text: &str) -> Option<bool> {
    text.to_ascii_lowercase().parse().ok()
}

/// Returns whether the comma-separated `list` contains `item`.
fn lists(list: &str, item: &str) -> bool {
    list.split(',')
        .any(|one| one.trim().eq_ignore_ascii_case(item))
}

/// Parses `NAME=VALUE,NAME=VALUE`, in which both parts are percent-encoded.
fn pairs(text: &str) -> Option<Vec<(String, String)>> {
    let decode = |part: &str| {
        Some(
            percent_decode_str(part.trim())
                .decode_utf8()
                .ok()?
                .into_owned(),
        )
    };
    let pair = |item: &str| {
        let (name, value) = item.split_once('=')?;
        decode(name)
            .filter(|name| !name.is_empty())
            .zip(decode(value))
    };
    text.split(',')
        .filter(|item| !item.trim().is_empty())
        .map(pair)
        .collect()
}
