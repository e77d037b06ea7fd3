//! Reads single pages of keys, elements and namespaces, in the form that the commands print.

use ringwood_api::json::{CollectionReply, NamespaceReply, PageReply};
use ringwood_client::blocking::Wait;
use ringwood_client::unstable_admin::Data;
use serde::Deserialize;

use super::reply::keep_stored_fields;
use super::{Client, Range, Reply, Result};

/// Page size for listing namespaces.
const NAMESPACES_PAGE: usize = 1000;
/// The size up to which a long scan doubles its pages.
const GROWN_PAGE_MAX: usize = 4000;

/// Returns the size of the page that follows one of `page` keys. Each page makes the server seek in
/// every partition, so large pages cost less per key.
pub fn grown(page: usize) -> usize {
    GROWN_PAGE_MAX.min(2 * page)
}

impl Client {
    /// Reads one page of a range, from its start or from `cursor`. The page size is capped at the
    /// server's limit.
    ///
    /// # Errors
    /// If a request fails.
    pub fn page(&self, range: &Range, cursor: Option<&str>) -> Result<PageReply> {
        let mut range = range.clone();
        range.page = range.page.min(self.limits()?.page_items);
        let mut page = self.calls().page(&range, cursor).wait()?;
        page.items.iter_mut().for_each(keep_stored_fields);
        Ok(page)
    }

    /// Reads up to `limit` elements of a collection, from the present state or from `snapshot`.
    ///
    /// # Errors
    /// If a request fails.
    pub fn elements(
        &self,
        key: &[u8],
        offset: u64,
        limit: usize,
        snapshot: Option<&str>,
    ) -> Result<CollectionReply> {
        let limit = limit.min(self.limits()?.page_items);
        let data = self.data_without_options();
        Data(&data).elements(key, offset, limit, snapshot).wait()
    }

    /// Lists namespaces with their policies, sorted by name. Stops after the page that reaches
    /// `wanted` entries.
    ///
    /// # Errors
    /// If a request fails.
    pub fn namespaces(&self, wanted: usize) -> Result<Vec<Reply<NamespaceReply>>> {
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
