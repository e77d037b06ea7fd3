//! Asking a node of which nothing is known but its address.

use ringwood_types::NodeId;
use ringwood_wire::frame::Frame;
use ringwood_wire::handshake::Handshake;
use ringwood_wire::{Encoded, Kind, Question};
use tokio::time::{Instant, timeout_at};

use super::PeerConfig;
use super::stream::{self, Broken, Standing};

/// Asks whoever listens at `address` (a host's name or address, and a port) one question, over a connection of its
/// own. `config` has no cluster and no node id yet: all that such a one may ask is [`Kind::Join`].
///
/// # Errors
/// [`Broken`] says why there is no answer, for whoever runs the nodes. Behind anything but a handshake that failed or
/// a system's error, the node may have been asked.
pub async fn join_call<Q: Question>(
    address: &str,
    config: &PeerConfig,
    question: &Q,
    deadline: Instant,
) -> Result<Q::Answer, Broken> {
    let call = call(address, config, question);
    timeout_at(deadline, call)
        .await
        .unwrap_or(Err(Broken::TooLate))
}

/// Who answers at an address, by the handshake alone.
pub async fn node_at(address: &str, config: &PeerConfig) -> Option<NodeId> {
    let (machine, hello) = Handshake::dial(config.local.clone(), None, config.challenge());
    let standing = stream::dial(address, machine, hello).await.ok()?;
    standing.peer.identity.node
}

async fn call<Q: Question>(
    address: &str,
    config: &PeerConfig,
    question: &Q,
) -> Result<Q::Answer, Broken> {
    let (machine, hello) = Handshake::dial(config.local.clone(), None, config.challenge());
    let Standing {
        mut incoming,
        mut write,
        peer,
    } = stream::dial(address, machine, hello).await?;
    let mut bytes = Vec::new();
    Q::KIND.head(1, false).write(&question.to_vec(), &mut bytes);
    stream::write(&mut write, &mut bytes).await?;
    let Frame { head, payload } = incoming.next().await?.ok_or(Broken::Closed)?;
    match Kind::of(&head, peer.version)? {
        kind if kind == Q::ANSWER => {
            Q::Answer::decode(&payload).map_err(|cause| Broken::Malformed { kind, cause })
        }
        Kind::NotUnderstood => Err(Broken::NotAnswered),
        kind => Err(Broken::Unexpected(kind)),
    }
}
