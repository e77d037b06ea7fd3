//! Reads the store of a member before its start, to find out whether it is below the floor.
//!
//! An ordinary start recovers the engine and records a boot. A member that then cannot join its cluster would
//! have changed files that the earlier release must open again. This module opens the store read-only instead.

use ringwood_control::topology::NodeState;
use ringwood_lsm::{Db, Options};

use crate::bootstrap_state::BootstrapState;
use crate::error::OpenError;
use crate::identity::{Identity, NodeFormat};
use crate::metadata::Metadata;
use crate::node::{SYSTEM, expiry_filters};

/// Returns the addresses of the other members, if the store belongs to a member that has not reached the floor.
/// Returns `None` for any other store. Changes no data, and blocks on disk I/O.
///
/// # Errors
/// [`OpenError`] if the store cannot be read.
pub fn peers_of_old_member(engine: &Options) -> Result<Option<Vec<String>>, OpenError> {
    let db = Db::open(Options {
        create: false,
        read_only: true,
        expiry_filters: expiry_filters(),
        ..engine.clone()
    })?;
    let system = db.keyspace(SYSTEM)?;
    let Some(identity) = Identity::load(&system, &engine.path)? else {
        return Ok(None);
    };
    if NodeFormat::load(&system)? >= NodeFormat::FLOOR {
        return Ok(None);
    }
    let Some(topology) = Metadata::replay(system.clone())? else {
        // A member that has not received the topology knows its peers from the response to its join.
        let members = BootstrapState::load(&system)?.map(|state| state.members);
        return Ok(members.map(|all| all.into_iter().map(|(_, address)| address).collect()));
    };
    // A crash can come between the raise of the cluster and that of the node format.
    if !topology.is_below_floor() {
        return Ok(None);
    }
    let peers =
        (topology.nodes()).filter(|one| one.id != identity.node && one.state != NodeState::Removed);
    Ok(Some(peers.map(|one| one.peer_address.clone()).collect()))
}
