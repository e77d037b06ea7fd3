//! Validates the `cluster` section and builds the options of a cluster member.
//!
//! A node that already has a store does not depend on its configured name or on its seed nodes, and
//! must start again after an upgrade. A mistake in those settings is therefore an error for a new
//! node, and a warning for an existing one.

pub(crate) mod peer_secret;

use std::num::NonZeroU32;
use std::path::Path;
use std::time::Duration;

use ringwood_node::PartitionCount;
use ringwood_service::network::Port;
use ringwood_service::runtime::MemberConfig;
use ringwood_service::tls::PeerTls;

use super::address::{self, PEER_PORT};
use super::error::ConfigError;
use super::paths;
use super::schema::PARTITIONS_MAX;
use super::schema::Role;
use super::sources::Loaded;

/// The limits of the topology, in bytes.
const NAME_LEN_MAX: usize = 63;
const ZONE_LEN_MAX: usize = 255;
/// The longest name that the peer handshake can carry.
const HANDSHAKE_NAME_LEN_MAX: usize = 64;

impl Loaded {
    /// Builds the cluster options. Returns `None` if no peer address is set.
    pub(super) fn member(
        &self,
        tls: Option<PeerTls>,
        warnings: &mut Vec<String>,
    ) -> Result<Option<MemberConfig>, ConfigError> {
        let cluster = &self.raw.cluster;
        self.check_names_and_peers(warnings)?;
        self.check_role()?;
        let allow_from = self.allow_list(Port::Peers)?;
        if cluster.bootstrap_expect > 0 && cluster.join.0.is_empty() {
            let why = "the nodes need each other's addresses; list the peer addresses of all of \
                them in cluster.join (--join)";
            return Err(self.invalid("cluster.bootstrap_expect", why.into()));
        }
        let Some(listen) = &cluster.peer_listen.0 else {
            if cluster.join.0.is_empty() {
                return Ok(None);
            }
            let why = "joining a cluster requires a peer address; set cluster.peer_listen \
                (--peer-listen), for example to 127.0.0.1:7410";
            return Err(self.invalid("cluster.join", why.into()));
        };
        let secret = cluster.peer_secret_file.0.as_deref();
        let secret = secret.map(|path| peer_secret::read(Path::new(path), warnings));
        Ok(Some(MemberConfig {
            listen: self.listen_address("cluster.peer_listen", listen, PEER_PORT)?,
            advertise: cluster.peer_advertise.0.clone(),
            allow_from,
            join: cluster.join.0.clone(),
            name: cluster.name.0.clone(),
            zone: cluster.zone.or_empty(),
            region: cluster.region.or_empty(),
            weight: match cluster.role {
                Role::Data => cluster.weight,
                Role::Coordinator => MemberConfig::COORDINATOR_WEIGHT,
            },
            bootstrap_expect: NonZeroU32::new(cluster.bootstrap_expect),
            merge_after: Some(Duration::from_millis(cluster.merge_after.0))
                .filter(|one| !one.is_zero()),
            secret: secret
                .transpose()
                .map_err(|why| self.invalid("cluster.peer_secret_file", why))?,
            tls,
            insecure: self.raw.insecure,
        }))
    }

    /// Returns the configured number of partitions, or `None` if the node accepts any.
    pub(super) fn partitions(&self) -> Result<Option<PartitionCount>, ConfigError> {
        let given = self.raw.cluster.partitions;
        let why = match PartitionCount::new(given) {
            _ if given > PARTITIONS_MAX => {
                format!("{given} is too large; use a power of two up to {PARTITIONS_MAX}")
            }
            None if given > 0 => {
                let above = given.next_power_of_two();
                format!(
                    "{given} is not a power of two; use {} or {above}",
                    above / 2
                )
            }
            count => return Ok(count),
        };
        Err(self.invalid("cluster.partitions", why))
    }

    /// Rejects a coordinator that would have to store data, as a founder or a standalone node.
    fn check_role(&self) -> Result<(), ConfigError> {
        let cluster = &self.raw.cluster;
        let may_be_member =
            cluster.peer_listen.0.is_some() && paths::holds_store(&self.raw.data_dir);
        let advice = match cluster.role {
            Role::Coordinator if cluster.bootstrap_expect > 0 => {
                "remove cluster.bootstrap_expect (--bootstrap-expect) from this node"
            }
            Role::Coordinator if cluster.join.0.is_empty() && !may_be_member => {
                "set cluster.join (--join) to the peer address of a member"
            }
            Role::Coordinator | Role::Data => return Ok(()),
        };
        let why = format!("a coordinator stores no data, so it can only join a cluster; {advice}");
        Err(self.invalid("cluster.role", why))
    }

    fn check_names_and_peers(&self, warnings: &mut Vec<String>) -> Result<(), ConfigError> {
        let cluster = &self.raw.cluster;
        let has_store = paths::holds_store(&self.raw.data_dir);
        let mut report = |key: &str, checked: Result<(), String>, is_tolerable: bool| {
            match checked.map_err(|why| self.invalid(key, why)) {
                Err(error) if is_tolerable && has_store => warnings.push(error.to_string()),
                other => other?,
            }
            Ok::<(), ConfigError>(())
        };
        if let Some(name) = &cluster.name.0 {
            let fits = name.len() <= HANDSHAKE_NAME_LEN_MAX;
            report("cluster.name", check_name(name), fits)?;
        }
        if let Some(zone) = &cluster.zone.0 {
            report("cluster.zone", check_zone(zone), zone.len() <= ZONE_LEN_MAX)?;
        }
        if let Some(region) = &cluster.region.0 {
            report("cluster.region", check_region(region), false)?;
        }
        if let Some(own) = &cluster.peer_advertise.0 {
            report("cluster.peer_advertise", address::check_peer(own), false)?;
        }
        let mut seeds = cluster.join.0.iter();
        seeds.try_for_each(|seed| report("cluster.join", address::check_peer(seed), true))
    }
}

/// Checks the name of a region.
pub(crate) fn check_region(name: &str) -> Result<(), String> {
    match name {
        "all" | "default" => Err(format!("{name:?} is reserved; choose another name")),
        name => check_name(name),
    }
}

fn check_name(name: &str) -> Result<(), String> {
    let may_begin = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit();
    let wrong = name.chars().find(|&c| !may_begin(c) && !"._-".contains(c));
    let problem = match wrong {
        Some(wrong) => format!("contains {wrong:?}"),
        None if !name.starts_with(may_begin) => "starts with punctuation".to_owned(),
        None if name.len() > NAME_LEN_MAX => format!("has {} characters", name.len()),
        None => return Ok(()),
    };
    Err(format!(
        "{name:?} {problem}; use at most {NAME_LEN_MAX} lower-case letters, digits, `.`, `_` and \
         `-`, and start with a letter or a digit"
    ))
}

fn check_zone(zone: &str) -> Result<(), String> {
    if zone.len() > ZONE_LEN_MAX {
        let len = zone.len();
        return Err(format!("has {len} bytes; use at most {ZONE_LEN_MAX}"));
    }
    // Zones that differ invisibly would count as separate failure domains.
    if zone.contains(char::is_control) || zone != zone.trim() {
        return Err(format!(
            "{zone:?} has a control character, or a space at its start or end; remove it"
        ));
    }
    Ok(())
}
