//! Revokes a token in a cluster, and succeeds only once no member accepts it.
//!
//! A member that is cut off keeps its tokens, and cannot be told from one that has stopped. So every
//! member must confirm an epoch that includes the revocation.
//!
//! A repeated revocation finds no token, just like one with a mistyped name. A register tells them
//! apart: it is a JSON list with the names of the latest revocations that were left unconfirmed. The
//! repetition writes that register too. The write proves that the list was current, and yields an epoch
//! that follows every earlier revocation, including one by the drop of a namespace.
//!
//! # Invariants
//! - `tokens-5`: after a revocation has succeeded or has reported `TOKEN_NOT_FOUND`, no member accepts an
//!   earlier token with that name.

use std::collections::BTreeSet;
use std::time::Duration;

use ringwood_api::error::{Code, Outcome};
use ringwood_control::topology::{Command, Node, Refused, TokenRefusal};
use ringwood_node::NodeError;
use ringwood_protocol::swim::State;
use ringwood_service::admin::{ClusterSnapshot, commit, wait_for_peers};
use ringwood_service::internals::Backend;
use ringwood_service::{RequestContext, Result, ServiceError};
use ringwood_types::Epoch;
use tokio::time::{Instant, sleep};

const REGISTER: &str = "unconfirmed-revocations";
/// The names that the register keeps. With 63 bytes for each, it stays below 20 KB.
const NAMES_MAX: usize = 256;
/// The longest wait for a member that is slow, but not known to be down.
const PATIENCE: Duration = Duration::from_secs(3);
const PAUSE: Duration = Duration::from_millis(20);

/// Revokes the token `name`, or continues an earlier revocation of it.
pub(super) async fn revoke(
    backend: &Backend,
    context: &RequestContext<'_>,
    name: &str,
) -> Result<()> {
    let command = Command::RevokeToken { name: name.into() };
    let late = match commit(backend, context, command).await? {
        Ok(applied) => {
            let late = unconfirmed(backend, context, applied.epoch).await;
            let late = late.map_err(|error| error.with_outcome(Outcome::Applied))?;
            // Without the name, a repetition ends with `TOKEN_NOT_FOUND`, which is also true.
            if !late.is_empty() && write_register(backend, context, Some(name)).await.is_err() {
                tracing::debug!(name, "cannot record an unconfirmed revocation");
            }
            late
        }
        Err(Refused::Token {
            why: TokenRefusal::Unknown,
        }) => {
            let (epoch, names) = write_register(backend, context, None).await?;
            let late = unconfirmed(backend, context, epoch).await?;
            match (names.iter().any(|one| one == name), late.is_empty()) {
                (true, _) => late,
                (false, true) => return Err(NodeError::from(TokenRefusal::Unknown).into()),
                (false, false) => return Err(failure("no token has this name now", &late)),
            }
        }
        Err(refused) => return Err(refused.into()),
    };
    match late.is_empty() {
        true => Ok(()),
        false => Err(failure("the token is revoked", &late).with_outcome(Outcome::Applied)),
    }
}

/// INVARIANT tokens-5: waits for the members, and returns the names of those that have not applied `epoch`.
async fn unconfirmed(
    backend: &Backend,
    context: &RequestContext<'_>,
    epoch: Epoch,
) -> Result<Vec<String>> {
    // The other half of the time is for the register and the response.
    let until = Instant::now() + PATIENCE.min(context.deadline.timeout() / 2);
    let mut confirmed = BTreeSet::new();
    loop {
        confirmed.extend(wait_for_peers(backend, epoch).await);
        let snapshot = ClusterSnapshot::take(backend).await?;
        let is_late =
            |node: &&Node| !confirmed.contains(&node.id) && snapshot.state(node) != State::Removed;
        let late = Vec::from_iter(snapshot.topology.nodes().filter(is_late));
        let are_down = late.iter().all(|node| snapshot.state(node) >= State::Down);
        if are_down || Instant::now() >= until {
            let mut names = Vec::from_iter(late.iter().map(|node| node.name.clone()));
            names.sort_unstable();
            return Ok(names);
        }
        sleep(PAUSE).await;
    }
}

/// Writes the register, with `added` as its latest name. Returns the epoch of the write, and the names.
async fn write_register(
    backend: &Backend,
    context: &RequestContext<'_>,
    added: Option<&str>,
) -> Result<(Epoch, Vec<String>)> {
    loop {
        let topology = ClusterSnapshot::take(backend).await?.topology;
        let register = topology.find_register(REGISTER);
        let stored = register.and_then(|one| serde_json::from_slice(&one.value).ok());
        let mut names: Vec<String> = stored.unwrap_or_default();
        names.retain(|one| Some(one.as_str()) != added);
        names.extend(added.map(str::to_owned));
        names.drain(..names.len().saturating_sub(NAMES_MAX));
        let command = Command::SetRegister {
            name: REGISTER.to_owned(),
            revision: register.map_or(0, |one| one.revision),
            value: serde_json::to_vec(&names).expect("names are JSON").into(),
        };
        match commit(backend, context, command).await? {
            Ok(applied) => return Ok((applied.epoch, names)),
            Err(Refused::RegisterChanged) if Instant::now() < context.deadline.expires_at() => {
                sleep(PAUSE).await;
            }
            Err(refused) => return Err(refused.into()),
        }
    }
}

fn failure(state: &str, late: &[String]) -> ServiceError {
    let detail = format!(
        "{state}, but these nodes have not confirmed that: {}. A node that is running but cut off \
         from the cluster still accepts a revoked token, so stop it if clients can reach it. Repeat \
         the revocation once these nodes are back or removed",
        late.join(", ")
    );
    ServiceError::new(Code::RevocationUnconfirmed, detail)
}
