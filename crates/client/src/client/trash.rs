//! The operations on the trash, which keeps dropped namespaces for a period.

use ringwood_api::json::{DropReply, PurgeReply};
use serde::Deserialize;

use super::Client;
use crate::admin::{DroppedNamespace, NamespaceInfo, UndropOptions};
use crate::error::Result;
use crate::executor::{namespace_path, trash_path};
use crate::namespace::Namespace;
use crate::request::Method;

impl Client {
    /// Like [`drop_namespace`](Self::drop_namespace), but deletes the keys at once.
    ///
    /// # Errors
    /// As [`drop_namespace`](Self::drop_namespace).
    pub async fn drop_and_purge_namespace(&self, name: &str) -> Result<()> {
        let request = self.request(Method::Delete, &namespace_path(name));
        request
            .query("purge", "true")
            .await?
            .json::<DropReply>()
            .map(drop)
    }

    /// Lists the namespaces in the trash, newest first.
    ///
    /// # Errors
    /// The errors of any read.
    pub async fn dropped_namespaces(&self) -> Result<Vec<DroppedNamespace>> {
        #[derive(Deserialize)]
        struct Trash {
            namespaces: Vec<DroppedNamespace>,
        }
        let trash: Trash = self.get("/v1/trash").await?;
        Ok(trash.namespaces)
    }

    /// Brings a namespace back from the trash, and returns a handle for it. Its tokens stay revoked.
    ///
    /// # Errors
    /// `NAMESPACE_NOT_FOUND`, `NAMESPACE_EXISTS`, `NAMESPACE_INVALID`, `NAMESPACE_PROTECTED`, or the
    /// errors of any write.
    pub async fn undrop_namespace(&self, name: &str, options: UndropOptions) -> Result<Namespace> {
        let request = self.request(Method::Post, &format!("{}/undrop", trash_path(name)));
        let undropped: NamespaceInfo = request.json(&options.0).await?.json()?;
        Ok(self.namespace(&undropped.name))
    }

    /// Deletes all dropped namespaces called `name`, or only the one with `id`. Returns their ids.
    ///
    /// # Errors
    /// `NAMESPACE_NOT_FOUND`, or the errors of any write.
    pub async fn purge_namespace(&self, name: &str, id: Option<u32>) -> Result<Vec<u32>> {
        let mut request = self.request(Method::Delete, &trash_path(name));
        if let Some(id) = id {
            request = request.query("id", id.to_string());
        }
        Ok(request.await?.json::<PurgeReply>()?.purged)
    }
}
