//! Writes and reads the register of the [`OriginalCas`](crate::tls::OriginalCas), to which the tokens
//! without an issuer are limited.
//!
//! # Format
//! ```text
//! {"cas": ["sha256:HEX", …], "pending": [NODE_ID, …]}
//! ```

use std::collections::BTreeSet;
use std::time::Duration;

use ringwood_control::topology::{Command, NodeState, Token};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::sleep;

use crate::admin::ClusterSnapshot;
use crate::backend::Backend;
use crate::task::spawn_blocking;
use crate::tls::ClientTls;

const REGISTER: &str = "original-cas";
/// The pause between two reads while some members have not added their CAs, as during an upgrade.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const COMMIT_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Serialize, Deserialize)]
struct Record {
    /// The fingerprints of the CAs.
    cas: BTreeSet<String>,
    /// The members that have yet to add their CAs.
    pending: BTreeSet<u64>,
}

/// Runs until the future is dropped.
pub(super) async fn run(backend: &Backend) {
    let tokens = backend.node.tokens();
    let (changed, mut changes) = watch::channel(());
    tokens.on_change(move || changed.send(()).is_ok());
    let lacks_issuer = |token: &Token| token.certificate.is_some() && token.issuer.is_none();
    loop {
        // A member has tokens only once its topology is current, so it reads no outdated register.
        if !(tokens.with(|all| all.iter().any(lacks_issuer))).unwrap_or(false) {
            // The node owns the sender, so the channel stays open.
            _ = changes.changed().await;
        } else if synchronize(backend).await == Some(true) {
            return std::future::pending().await;
        } else {
            sleep(POLL_INTERVAL).await;
        }
    }
}

/// Reads the register, and adds this node's CAs if they are due. Returns whether the register is final,
/// or `None` after a failure.
async fn synchronize(backend: &Backend) -> Option<bool> {
    let topology = ClusterSnapshot::take(backend).await.ok()?.topology;
    let members = topology
        .nodes()
        .filter(|one| one.state != NodeState::Removed);
    let members = BTreeSet::from_iter(members.map(|one| one.id.get()));
    let register = topology.find_register(REGISTER);
    let node = backend.node.clone();
    let stored = match register {
        Some(register) => Some(register.value.to_vec()),
        None => (spawn_blocking(move || node.local_register(REGISTER))
            .await
            .ok()?)
        .ok()?,
    };
    let mut record = match stored {
        Some(value) => serde_json::from_slice(&value).ok()?,
        None => Record {
            cas: BTreeSet::new(),
            pending: members.clone(),
        },
    };
    // INVARIANT tokens-6
    let is_due = record.pending.remove(&backend.node.identity().node.get());
    if let Some(own) = backend.client_tls.get().map(ClientTls::original_cas) {
        if is_due {
            (record.cas).extend(own.at_start().iter().map(ToString::to_string));
        }
        own.set(record.cas.iter().filter_map(|ca| ca.parse().ok()).collect());
    }
    let value = serde_json::to_vec(&record).ok()?;
    match backend.member() {
        Some(member) if is_due || register.is_none() => {
            let command = Command::SetRegister {
                name: REGISTER.to_owned(),
                revision: register.map_or(0, |one| one.revision),
                value: value.into(),
            };
            member.propose(command, COMMIT_TIMEOUT).await?.ok()?;
        }
        None if is_due => {
            let node = backend.node.clone();
            let write = spawn_blocking(move || node.set_local_register(REGISTER, &value));
            write.await.ok()?.ok()?;
        }
        _ => {}
    }
    Some(record.pending.is_disjoint(&members))
}
