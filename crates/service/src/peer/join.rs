//! One-off connections to a node that is known only by its address: join requests, bootstrap
//! polls and identity probes.

use ringwood_control::bootstrap::Status;
use ringwood_types::NodeId;
use ringwood_wire::frame::Frame;
use ringwood_wire::handshake::Handshake;
use ringwood_wire::{Encoded, Kind, RpcRequest};
use tokio::time::{Instant, timeout_at};

use super::PeerConfig;
use super::connection::{self, Connection};
use super::error::ConnectionError;

/// Sends one request to `address` (`host:port`) over a new connection.
///
/// `config` has no cluster id and no node id yet, so the peer accepts only the requests of a starting
/// node, such as [`Kind::Join`].
///
/// # Errors
/// [`ConnectionError`] if no response arrives. Unless the error occurred while connecting or during
/// the handshake, the peer may have executed the request.
pub async fn join_call<Q: RpcRequest>(
    address: &str,
    config: &PeerConfig,
    question: &Q,
    deadline: Instant,
) -> Result<Q::Answer, ConnectionError> {
    let call = async {
        let (handshake, hello) = Handshake::dial(config.local(), None, config.challenge());
        call(
            connection::dial(address, config.tls.as_ref(), handshake, hello).await?,
            question,
        )
        .await
    };
    timeout_at(deadline, call)
        .await
        .unwrap_or(Err(ConnectionError::TimedOut))
}

/// Exchanges bootstrap statuses with the node at `address`. Returns `None` if that node is a member
/// of a cluster. A member is not sent the poll.
pub(crate) async fn poll_seed(
    address: &str,
    config: &PeerConfig,
    status: &Status,
    deadline: Instant,
) -> Result<Option<Status>, ConnectionError> {
    let poll = async {
        let (handshake, hello) = Handshake::dial_seed(config.local(), config.challenge());
        let connection = connection::dial(address, config.tls.as_ref(), handshake, hello).await?;
        match connection.peer.identity.cluster {
            Some(_) => Ok(None),
            None => call(connection, status).await.map(Some),
        }
    };
    timeout_at(deadline, poll)
        .await
        .unwrap_or(Err(ConnectionError::TimedOut))
}

/// Performs a handshake with `address` and returns the id of the node there.
pub async fn node_at(address: &str, config: &PeerConfig) -> Option<NodeId> {
    let (handshake, hello) = Handshake::dial(config.local(), None, config.challenge());
    let connection = connection::dial(address, config.tls.as_ref(), handshake, hello)
        .await
        .ok()?;
    connection.peer.identity.node
}

/// Performs a handshake with `address`, where a node may have no cluster yet, and returns the newest
/// protocol version that both nodes support.
pub(crate) async fn version_at(address: &str, config: &PeerConfig) -> Option<u16> {
    let (handshake, hello) = Handshake::dial_seed(config.local(), config.challenge());
    let connection = connection::dial(address, config.tls.as_ref(), handshake, hello)
        .await
        .ok()?;
    Some(connection.peer.version)
}

async fn call<Q: RpcRequest>(
    connection: Connection,
    question: &Q,
) -> Result<Q::Answer, ConnectionError> {
    let Connection {
        mut incoming,
        mut write,
        peer,
    } = connection;
    if !Q::KIND.is_known_in(peer.version) {
        return Err(ConnectionError::Unsupported);
    }
    let mut bytes = Vec::new();
    Q::KIND.head(1, false).write(&question.to_vec(), &mut bytes);
    connection::write(&mut write, &mut bytes).await?;
    let Frame { head, payload } = incoming.next().await?.ok_or(ConnectionError::Closed)?;
    match Kind::of(&head, peer.version)? {
        kind if kind == Q::ANSWER => {
            Q::Answer::decode(&payload).map_err(|cause| ConnectionError::Malformed { kind, cause })
        }
        Kind::NotUnderstood => Err(ConnectionError::Unsupported),
        kind => Err(ConnectionError::Unexpected(kind)),
    }
}
