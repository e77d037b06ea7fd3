//! Reads single pages of keys, elements and namespaces, in the form that the commands print.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ringwood_api::json::{CollectionReply, NamespaceReply, PageReply};
use ringwood_client::Method;
use ringwood_client::blocking::Wait;
use serde::Deserialize;

use super::reply::keep_stored_fields;
use super::{Client, Reply, Result};

/// Page size for listing namespaces.
const NAMESPACES_PAGE: usize = 1000;

/// The parameters of a scan.
#[derive(Clone, Debug, Default)]
pub(crate) struct Range {
    pub(crate) start: Option<Vec<u8>>,
    pub(crate) end: Option<Vec<u8>>,
    pub(crate) prefix: Option<Vec<u8>>,
    pub(crate) reverse: bool,
    pub(crate) keys_only: bool,
    /// Requests UTF-8 values as text instead of base64.
    pub(crate) text: bool,
    /// Reads all pages from one snapshot of a strong namespace.
    pub(crate) snapshot: bool,
    /// Maximum number of items in a page.
    pub(crate) page: usize,
}

impl Client {
    /// Reads one page of a range, from its start or from `cursor`. The page size is capped at the
    /// server's limit.
    pub(crate) fn page(&self, range: &Range, cursor: Option<&str>) -> Result<PageReply> {
        let limit = range.page.min(self.limits()?.page_items).to_string();
        let flag = |is_set: bool, value: &'static str| is_set.then_some(value.as_bytes());
        let mut request = self.data.request(Method::Get, "kv").query("limit", limit);
        for (name, value) in [
            ("start", range.start.as_deref()),
            ("end", range.end.as_deref()),
            ("prefix", range.prefix.as_deref()),
            ("reverse", flag(range.reverse, "true")),
            ("keys_only", flag(range.keys_only, "true")),
            ("encoding", flag(range.text, "utf8")),
            ("snapshot", flag(range.snapshot, "true")),
            ("cursor", cursor.map(str::as_bytes)),
        ] {
            if let Some(value) = value {
                request = request.query(name, value);
            }
        }
        let mut page: PageReply = request.wait()?.json()?;
        page.items.iter_mut().for_each(keep_stored_fields);
        Ok(page)
    }

    /// Reads up to `limit` elements of a collection, from the present state or from `snapshot`.
    pub(crate) fn elements(
        &self,
        key: &[u8],
        offset: u64,
        limit: usize,
        snapshot: Option<&str>,
    ) -> Result<CollectionReply> {
        let mut request = self
            .data_without_options()
            .request(Method::Get, "collections/")
            .query("key64", URL_SAFE_NO_PAD.encode(key))
            .query("offset", offset.to_string())
            .query("limit", limit.min(self.limits()?.page_items).to_string());
        if let Some(cursor) = snapshot {
            request = request.query("as_of", cursor);
        }
        request.wait()?.json()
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
        let mut call = self.admin().namespaces(limit);
        loop {
            let page: List = call.decode_as().wait()?;
            all.extend(page.namespaces);
            let Some(cursor) = page.cursor.filter(|_| all.len() < wanted) else {
                return Ok(all);
            };
            call = self.admin().namespaces_at(&cursor, limit);
        }
    }
}
