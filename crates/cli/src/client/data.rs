//! The client's operations on keys and namespaces, and the paths that they use.

use percent_encoding::{NON_ALPHANUMERIC, percent_encode, utf8_percent_encode};
use ringwood_api::error::Code;
use ringwood_api::json::{EntryReply, NamespaceReply, PageReply, WriteReply};
use serde::Deserialize;
use ureq::http::header::{CONTENT_TYPE, EXPECT, IF_MATCH, IF_NONE_MATCH};
use ureq::http::{HeaderMap, HeaderName, HeaderValue, Method};

use super::response::{Expected, Response};
use super::types::{Precondition, PutOptions, Range, Reply, Value, keep_stored_fields};
use super::{Client, ClientError, Request, Result};

/// Characters to escape in a path. Dots are escaped so that nothing normalizes `a/../b`.
const PATH: &percent_encoding::AsciiSet = &NON_ALPHANUMERIC
    .remove(b'/')
    .remove(b'-')
    .remove(b'_')
    .remove(b'~');
/// Values larger than this are sent with `Expect: 100-continue`.
const EXPECT_CONTINUE_LEN: usize = 256 << 10;
/// Page size for listing namespaces.
const NAMESPACES_PAGE: usize = 1000;
/// The header that carries the causal context.
const CONTEXT: HeaderName = HeaderName::from_static("ringwood-context");
pub(super) const IDEMPOTENCY_KEY: HeaderName = HeaderName::from_static("idempotency-key");

impl Client {
    /// Stores a value and returns its version once the server has acknowledged the write.
    ///
    /// # Errors
    /// [`ClientError`]. After `Lost`, the write may have been applied.
    pub(crate) fn put(
        &self,
        key: &[u8],
        value: &[u8],
        options: &PutOptions,
    ) -> Result<Option<String>> {
        let path = self.put_path(key, options);
        let mut request = Request::new(Method::PUT, &path, Expected::Acknowledgement);
        request.body = Some(value);
        let headers = &mut request.headers;
        add_header(headers, CONTENT_TYPE, options.content_type.as_deref())?;
        add_header(headers, CONTEXT, options.context.as_deref())?;
        add_header(headers, IDEMPOTENCY_KEY, options.idempotency_key.as_deref())?;
        add_precondition(headers, options.precondition)?;
        if value.len() > EXPECT_CONTINUE_LEN {
            // If the server rejects the value, its error arrives before the upload starts.
            // Otherwise the connection would break in mid-upload.
            headers.insert(EXPECT, HeaderValue::from_static("100-continue"));
        }
        Ok(version(&self.send(&request)?))
    }

    /// Reads the value of a key.
    ///
    /// # Errors
    /// [`ClientError`]. A missing key yields the code `KEY_NOT_FOUND`.
    pub(crate) fn get(&self, key: &[u8]) -> Result<Value> {
        let path = self.raw_path(key);
        let response = self.send(&Request::new(Method::GET, &path, Expected::Value))?;
        let expires_at = response.header("Ringwood-Expires-At");
        Ok(Value {
            context: response.header(CONTEXT.as_str()),
            content_type: response.header(CONTENT_TYPE.as_str()),
            version: version(&response),
            expires_at: expires_at.and_then(|text| text.parse().ok()),
            create_revision: response.header("Ringwood-Create-Revision"),
            lease: response.header("Ringwood-Lease"),
            bytes: response.body,
        })
    }

    /// Reads all siblings of a key and their causal context.
    pub(crate) fn siblings(&self, key: &[u8]) -> Result<EntryReply> {
        let path = format!("{}?encoding=utf8", self.path_of("kv", key));
        let mut entry: EntryReply = self.get_json(&path)?;
        let context = entry.context.take();
        keep_stored_fields(&mut entry);
        Ok(EntryReply { context, ..entry })
    }

    /// Deletes a key; a missing key is not an error. With a causal context, deletes only the
    /// versions that the context covers.
    ///
    /// # Errors
    /// [`ClientError`]. After `Lost`, the delete may have been applied.
    pub(crate) fn delete(
        &self,
        key: &[u8],
        context: Option<&str>,
        precondition: Option<Precondition>,
        idempotency_key: Option<&str>,
    ) -> Result<()> {
        let path = self.for_write(self.raw_path(key));
        let mut request = Request::new(Method::DELETE, &path, Expected::Acknowledgement);
        add_header(&mut request.headers, CONTEXT, context)?;
        add_precondition(&mut request.headers, precondition)?;
        add_header(&mut request.headers, IDEMPOTENCY_KEY, idempotency_key)?;
        self.send(&request).map(drop)
    }

    /// Deletes a counter; a missing counter is not an error.
    pub(crate) fn delete_counter(&self, key: &[u8], idempotency_key: Option<&str>) -> Result<()> {
        let path = self.for_write(self.path_of("counters", key));
        let mut request = Request::new(Method::DELETE, &path, Expected::Json);
        add_header(&mut request.headers, IDEMPOTENCY_KEY, idempotency_key)?;
        self.send(&request)?.json::<WriteReply>().map(drop)
    }

    /// Reads one page of a range, from its start or from `cursor`. The page size is capped at the
    /// server's limit.
    pub(crate) fn page(&self, range: &Range, cursor: Option<&str>) -> Result<PageReply> {
        let limit = range.page.min(self.limits()?.page_items);
        let mut query = vec![format!("limit={limit}")];
        for (name, key) in [
            ("start", &range.start),
            ("end", &range.end),
            ("prefix", &range.prefix),
        ] {
            if let Some(key) = key {
                query.push(format!("{name}={}", percent_encode(key, NON_ALPHANUMERIC)));
            }
        }
        for (flag, on) in [
            ("reverse=true", range.reverse),
            ("keys_only=true", range.keys_only),
            ("encoding=utf8", range.text),
            ("snapshot=true", range.snapshot),
        ] {
            if on {
                query.push(flag.to_owned());
            }
        }
        if let Some(cursor) = cursor {
            query.push(format!(
                "cursor={}",
                utf8_percent_encode(cursor, NON_ALPHANUMERIC)
            ));
        }
        let path = format!("{}?{}", self.json_path("kv"), query.join("&"));
        let mut page: PageReply = self.get_json(&path)?;
        page.items.iter_mut().for_each(keep_stored_fields);
        Ok(page)
    }

    /// Lists namespaces with their policies, sorted by name. Stops after the page that reaches
    /// `wanted` entries.
    pub(crate) fn namespaces(&self, wanted: usize) -> Result<Vec<Reply<NamespaceReply>>> {
        // A `NamespaceList` whose entries keep their unknown fields.
        #[derive(Deserialize)]
        struct List {
            namespaces: Vec<Reply<NamespaceReply>>,
            cursor: Option<String>,
        }
        let mut all = Vec::new();
        let limit = NAMESPACES_PAGE.min(self.limits()?.page_items);
        let mut path = format!("/v1/namespaces?limit={limit}");
        loop {
            let page: List = self.get_json(&path)?;
            all.extend(page.namespaces);
            let Some(cursor) = page.cursor.filter(|_| all.len() < wanted) else {
                return Ok(all);
            };
            path = format!("/v1/namespaces?limit={limit}&cursor={cursor}");
        }
    }

    /// Returns the path of a key in the raw API.
    pub(crate) fn raw_path(&self, key: &[u8]) -> String {
        let key = percent_encode(key, PATH);
        match self.namespace.as_str() {
            "default" => format!("/kv/{key}"),
            _ => format!("{}/raw/{key}", self.namespace_path()),
        }
    }

    /// Returns the path and query of a scan of `limit` keys from `start`.
    pub(crate) fn range_path(&self, start: &[u8], limit: u64) -> String {
        let start = percent_encode(start, NON_ALPHANUMERIC);
        format!("{}?start={start}&limit={limit}", self.json_path("kv"))
    }

    /// Returns the JSON API path of a key. `kind` is `kv`, `counters` or `sets`.
    pub(crate) fn path_of(&self, kind: &str, key: &[u8]) -> String {
        self.json_path(&format!("{kind}/{}", percent_encode(key, PATH)))
    }

    /// Returns the path of `rest` in the JSON API of this namespace.
    pub(super) fn json_path(&self, rest: &str) -> String {
        match self.namespace.as_str() {
            "default" => format!("/v1/{rest}"),
            _ => format!("{}/{rest}", self.namespace_path()),
        }
    }

    /// Returns the path of this namespace.
    pub(super) fn namespace_path(&self) -> String {
        let name = utf8_percent_encode(&self.namespace, NON_ALPHANUMERIC);
        format!("/v1/namespaces/{name}")
    }

    /// Returns the path and query of a raw put.
    pub(crate) fn put_path(&self, key: &[u8], options: &PutOptions) -> String {
        let mut path = self.raw_path(key);
        if let Some(ttl) = &options.ttl {
            path = with_parameter(path, "ttl", ttl);
        }
        if let Some(lease) = options.lease {
            path = with_parameter(path, "lease", &lease.to_string());
        }
        if options.buffered {
            path = with_parameter(path, "durability", "buffered");
        }
        self.for_write(path)
    }

    /// Adds the client's write options to the path of a request that changes keys.
    pub(crate) fn for_write(&self, path: String) -> String {
        match self.consistency.sloppy {
            Some(sloppy) => with_parameter(path, "sloppy", &sloppy.to_string()),
            None => path,
        }
    }
}

/// Appends a query parameter to a path.
fn with_parameter(path: String, name: &str, value: &str) -> String {
    let separator = if path.contains('?') { '&' } else { '?' };
    let value = utf8_percent_encode(value, NON_ALPHANUMERIC);
    path + &format!("{separator}{name}={value}")
}

fn add_precondition(headers: &mut HeaderMap, precondition: Option<Precondition>) -> Result<()> {
    match precondition {
        None => Ok(()),
        Some(Precondition::Absent) => add_header(headers, IF_NONE_MATCH, Some("*")),
        Some(Precondition::Revision(revision)) => {
            add_header(headers, IF_MATCH, Some(&format!("\"{revision}\"")))
        }
    }
}

/// Adds a header whose value the user supplied.
pub(super) fn add_header(
    headers: &mut HeaderMap,
    name: HeaderName,
    value: Option<&str>,
) -> Result<()> {
    let Some(text) = value else { return Ok(()) };
    let value = HeaderValue::from_str(text).ok().filter(|_| text.is_ascii());
    let value = value.ok_or_else(|| {
        let detail = format!("the {name} {text:?} may contain only printable ASCII characters");
        ClientError::rejected_locally(Code::HeaderInvalid, &detail)
    })?;
    headers.insert(name, value);
    Ok(())
}

/// Extracts the version from the `ETag` header.
fn version(response: &Response) -> Option<String> {
    Some(response.header("ETag")?.trim_matches('"').to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn client(namespace: &str) -> Client {
        Client::new(
            vec!["http://127.0.0.1:7400".to_owned()],
            None,
            namespace.to_owned(),
        )
    }

    #[test]
    fn binary_keys_are_escaped_in_paths() {
        assert_eq!(
            client("default").raw_path(b"a/b c\xff%.."),
            "/kv/a/b%20c%FF%25%2E%2E"
        );
        assert_eq!(client("pets").raw_path(b"x"), "/v1/namespaces/pets/raw/x");
    }
}
