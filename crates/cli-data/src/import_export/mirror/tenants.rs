//! Chooses the tenant of a new standby, which selects the Redis functions of its tokens (decision 145).

use anyhow::{Context, Result};
use ringwood_api::error::Code;
use ringwood_api::json::{NamespaceReply, NamespaceRole};
use ringwood_api::well_known::SCRIPTS_NAMESPACE;
use ringwood_cli_core::client::Client;

use super::cycle::is_unavailable;
use super::link::has_code;
use super::monitor::Monitor;
use crate::import_export::term::read_role;

/// What `mirror --all` has learned about the functions of both clusters before its first copy.
pub(super) struct Tenants {
    /// Whether a standby may have no tenant, so that its name alone selects its functions.
    may_be_absent: bool,
}

impl Tenants {
    /// A name alone could select the functions of an earlier namespace in two cases: the destination has
    /// functions of its own, or the source runs 0.19.0, which has tenants but reports neither them nor roles.
    pub(super) fn find(from: &Client, to: &Client, monitor: &Monitor) -> Result<Self> {
        // Returns the verdict on one cluster, which `accepts` gives if that cluster has functions.
        let check = |client: &Client, accepts: fn(&NamespaceRole) -> bool| match read_role(
            &client.in_namespace(SCRIPTS_NAMESPACE)?,
            &monitor.retry,
        ) {
            Ok(found) => Ok(accepts(&found.role)),
            Err(error) if has_code(&error, Code::NamespaceNotFound) => Ok(true),
            Err(error) if is_unavailable(&error) => Ok(false),
            Err(error) => Err(error),
        };
        let source = check(from, |_| true).context("cannot use the source")?;
        let destination = check(to, |role| matches!(role, NamespaceRole::Standby(_)))
            .context("cannot use the destination")?;
        Ok(Self {
            may_be_absent: source && destination,
        })
    }

    /// Returns the `tenant` for the request that creates the standby of `source`. `None` asks for a new one.
    pub(super) fn of_standby<'a>(&self, source: &'a NamespaceReply) -> Option<&'a str> {
        (source.tenant.as_deref()).or(self.may_be_absent.then_some(""))
    }
}
