//! The operations that measure and compact stored data.

use std::time::Duration;

use serde::Deserialize;
use serde_json::json;

use super::Client;
use crate::admin::{Compaction, NamespaceSize};
use crate::error::Result;
use crate::request::Method;

impl Client {
    /// Estimates the size of each namespace, in name order. A namespace is omitted if no node could
    /// report on it, or if the token does not cover all its keys.
    ///
    /// # Errors
    /// The errors of any read.
    pub async fn namespace_sizes(&self) -> Result<Vec<NamespaceSize>> {
        #[derive(Deserialize)]
        struct Page {
            sizes: Vec<NamespaceSize>,
            cursor: Option<String>,
        }
        let mut all: Page = self.get("/v1/cluster/sizes").await?;
        while let Some(cursor) = all.cursor {
            let request = self.request(Method::Get, "/v1/cluster/sizes");
            let page: Page = request.query("cursor", cursor).await?.json()?;
            all.sizes.extend(page.sizes);
            all.cursor = page.cursor;
        }
        Ok(all.sizes)
    }

    /// Compacts the whole store of the node at `address`, and waits without a timeout. The node keeps
    /// serving, and continues the work if the future is dropped.
    ///
    /// # Errors
    /// `OVERLOADED` during other maintenance of the node, or the errors of any write.
    pub async fn compact(&self, address: &str) -> Result<Compaction> {
        let request = self
            .pinned(address)?
            .request(Method::Post, "/v1/cluster/nodes/self/compact");
        request
            .json(&json!({}))
            .timeout(Duration::MAX)
            .await?
            .json()
    }
}
