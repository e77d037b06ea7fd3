//! [`OtlpEndpoint`]: the connection to an OpenTelemetry collector, over HTTP or gRPC.

use std::str::FromStr;
use std::time::Duration;

use reqwest::header::{CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue, TE};
use reqwest::{Certificate, Client, Identity};
use url::Url;

const HTTP_PATH: &str = "/v1/traces";
const GRPC_PATH: &str = "/opentelemetry.proto.collector.trace.v1.TraceService/Export";
const TIMEOUT: Duration = Duration::from_secs(10);

/// A collector of spans.
#[derive(Clone, Debug)]
pub struct OtlpEndpoint {
    url: Url,
    is_grpc: bool,
    client: Client,
}

/// The options of the connection to a collector. They may contain credentials.
#[derive(Default)]
pub struct OtlpOptions {
    /// Whether to use gRPC instead of HTTP.
    pub is_grpc: bool,
    /// Whether an HTTP URL without a path is used as it is. By default it gets `/v1/traces`.
    pub is_exact_url: bool,
    /// The names and values of additional headers.
    pub headers: Vec<(String, String)>,
    /// The time limit of one export. The default is 10 s, and zero means no limit.
    pub timeout: Option<Duration>,
    /// The PEM certificates to trust instead of those of the system.
    pub authorities: Option<String>,
    /// The PEM certificate and key for mutual TLS.
    pub identity: Option<String>,
}

impl FromStr for OtlpEndpoint {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        Self::new(text, &OtlpOptions::default())
    }
}

impl OtlpEndpoint {
    /// Prepares the connection to `url`, without opening it.
    ///
    /// # Errors
    /// The reason why the URL or an option is invalid. It contains no credentials.
    pub fn new(url: &str, options: &OtlpOptions) -> Result<Self, String> {
        let url = Url::parse(url)
            .ok()
            .filter(|url| matches!(url.scheme(), "http" | "https"));
        let mut url =
            url.ok_or("expected the URL of an OTLP collector, such as http://localhost:4318")?;
        if !url.username().is_empty() || url.password().is_some() || url.query().is_some() {
            let why =
                "the URL must have no credentials and no query; use OTEL_EXPORTER_OTLP_HEADERS";
            return Err(why.into());
        }
        if options.is_grpc {
            url.set_path(GRPC_PATH);
        } else if url.path() == "/" && !options.is_exact_url {
            url.set_path(HTTP_PATH);
        }
        let headers = options
            .header_map()
            .ok_or("a header has an invalid name or value")?;
        let client = options
            .client(&url, headers)
            .map_err(|error| root_cause(&error))?;
        Ok(Self {
            url,
            is_grpc: options.is_grpc,
            client,
        })
    }

    pub(super) const fn url(&self) -> &Url {
        &self.url
    }

    /// Sends one encoded request of the trace service.
    pub(super) async fn export(&self, mut message: Vec<u8>) -> Result<(), String> {
        let request = self.client.post(self.url.clone());
        let request = if self.is_grpc {
            let len = u32::try_from(message.len()).map_err(|error| error.to_string())?;
            message = [&[0][..], &len.to_be_bytes(), &message].concat();
            request
                .header(CONTENT_TYPE, "application/grpc")
                .header(TE, "trailers")
        } else {
            request.header(CONTENT_TYPE, "application/x-protobuf")
        };
        let mut response = request
            .body(message)
            .send()
            .await
            .map_err(|error| root_cause(&error))?;
        if !response.status().is_success() {
            return Err(format!(
                "the collector responded with {}",
                response.status()
            ));
        }
        let mut has_body = false;
        while let Some(chunk) = response.chunk().await.map_err(|error| root_cause(&error))? {
            has_body |= !chunk.is_empty();
        }
        // The client does not expose trailers, but a gRPC call has a response message only if it succeeds.
        if self.is_grpc && !has_body {
            let status = response
                .headers()
                .get("grpc-status")
                .and_then(|one| one.to_str().ok());
            return Err(format!(
                "the collector refused the call with gRPC status {}",
                status.unwrap_or("unknown")
            ));
        }
        Ok(())
    }
}

impl OtlpOptions {
    fn header_map(&self) -> Option<HeaderMap> {
        let header = |(name, value): &(String, String)| {
            let mut value = HeaderValue::from_str(value).ok()?;
            value.set_sensitive(true);
            Some((HeaderName::from_str(name).ok()?, value))
        };
        self.headers.iter().map(header).collect()
    }

    fn client(&self, url: &Url, headers: HeaderMap) -> reqwest::Result<Client> {
        // This fails only if a provider is installed already.
        #[allow(deprecated)] // `ring` has no post-quantum key exchange, but builds much faster.
        let _ = rustls::crypto::ring::default_provider().install_default();
        let mut builder = Client::builder()
            .no_proxy()
            .redirect(reqwest::redirect::Policy::none())
            .default_headers(headers);
        if self.timeout != Some(Duration::ZERO) {
            builder = builder.timeout(self.timeout.unwrap_or(TIMEOUT));
        }
        if self.is_grpc {
            builder = builder.http2_prior_knowledge();
        }
        if let Some(pem) = &self.authorities {
            builder = builder.tls_certs_only(Certificate::from_pem_bundle(pem.as_bytes())?);
        } else if url.scheme() == "http" {
            // A minimal container has no CAs to load.
            builder = builder.tls_certs_only([]);
        }
        if let Some(pem) = &self.identity {
            builder = builder.identity(Identity::from_pem(pem.as_bytes())?);
        }
        builder.build()
    }
}

fn root_cause(error: &(dyn std::error::Error + 'static)) -> String {
    error.source().map_or_else(|| error.to_string(), root_cause)
}
