//! The methods of [`Client`] that list, add and remove regions.

use std::collections::BTreeMap;

use ringwood_api::json::{ChangeReply, SettingsBody, SettingsReply};

use super::Client;
use crate::admin::RegionInfo;
use crate::error::Result;
use crate::executor::region_path;
use crate::request::Method;

impl Client {
    /// Lists the regions with their replication lag.
    ///
    /// # Errors
    /// `FORBIDDEN`.
    pub async fn regions(&self) -> Result<Vec<RegionInfo>> {
        (self.request(Method::Get, "/v1/cluster/regions").await?).json()
    }

    /// Sets the number of replicas in the given regions. Other regions keep their numbers.
    /// A new region is filled in the background; [`Client::regions`] shows when it serves.
    ///
    /// # Errors
    /// `REGION_NOT_FOUND`, `SETTINGS_INVALID`, `UPGRADE_REQUIRED` or `CLUSTER_UNDECIDED`.
    pub async fn set_region_replicas(&self, replicas: &[(&str, u8)]) -> Result<()> {
        let replicas = replicas.iter().map(|&(name, count)| (name.into(), count));
        let body = SettingsBody {
            region_replicas: Some(BTreeMap::from_iter(replicas)),
            ..SettingsBody::default()
        };
        let request = self.request(Method::Put, "/v1/cluster/settings");
        request.json(&body).await?.json::<SettingsReply>().map(drop)
    }

    /// Removes a region and all its nodes from the cluster. The unshipped writes of nodes that are
    /// down are lost, and the nodes can return only with empty disks.
    ///
    /// # Errors
    /// `REGION_NOT_FOUND`, `CLUSTER_UNDECIDED`, or `CLUSTER_REFUSED` if the client's requests go to
    /// that region, a strong namespace depends on it, or a running node still has unshipped writes.
    pub async fn remove_region(&self, name: &str) -> Result<()> {
        let path = format!("{}/remove", region_path(name));
        let response = self.request(Method::Post, &path).await?;
        response.json::<ChangeReply>().map(drop)
    }
}
