//! `/v1/cluster/where`: which nodes have a key, and what each of them holds of it.

use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use hyper::StatusCode;
use ringwood_node::{
    DEFAULT_NAMESPACE, KeyRequest, Namespace, PeerReply, PeerRequest, ReplicaRequest,
};
use ringwood_protocol::topology::Partition;
use ringwood_types::{Epoch, Kind, Object, Sibling};
use tokio::time::Instant;

use super::Picture;
use super::shapes::{Held, Holder, WhereReply};
use crate::encoding::base64_decode;
use crate::http::app::FullResponse;
use crate::http::handlers::call::Call;
use crate::http::response::json::{self, KeyText};
use crate::http::response::problem::{Code, Problem, Result};

/// How long a replica may take to say what it holds.
const ANSWER_WITHIN: Duration = Duration::from_secs(2);

pub(crate) async fn find(mut call: Call<'_>) -> Result<FullResponse> {
    let key = key(&mut call)?;
    let namespace = call.query.take("namespace")?;
    let wants_versions = call.query.take_flag("versions")?;
    call.query.finish()?;
    let name = namespace.unwrap_or(Cow::Borrowed(DEFAULT_NAMESPACE));
    let namespace = call.app.node.namespace(&name)?;
    let picture = Picture::take(call.app).await?;
    let ring = picture.topology.ring();
    let id = ring.partition(&key, namespace.policy().routing);
    let partition = &picture.topology.partitions()[id.index()];
    let mut replicas = picture.holders(partition);
    if wants_versions {
        let held = holdings(&call, &namespace, &key, partition).await?;
        for (holder, held) in replicas.iter_mut().zip(held) {
            holder.holds = Some(held);
        }
    }
    let KeyText { key, key64 } = KeyText::from(&key[..]);
    let reply = WhereReply {
        key,
        key64,
        namespace: namespace.name().to_owned(),
        partition: id.get(),
        epoch: partition.epoch.get(),
        replicas,
    };
    Ok(json::respond(StatusCode::OK, &reply))
}

fn key(call: &mut Call<'_>) -> Result<Bytes> {
    let plain = call.query.take_bytes("key")?;
    let coded = call.query.take("key64")?;
    let key = match (plain, coded) {
        (Some(key), None) => Some(key.into_owned()),
        (None, Some(key)) => base64_decode(&key),
        _ => None,
    };
    key.map(Bytes::from).ok_or_else(|| {
        let detail = "give the key in `key`, percent-encoded, or in `key64`, in base64url";
        Problem::new(Code::KeyInvalid, detail)
    })
}

impl Picture {
    /// Who has a partition, or is about to.
    fn holders(&self, partition: &Partition) -> Vec<Holder> {
        let joiner = partition.joiner().map(|joiner| joiner.node);
        let holder = |node| Holder {
            node: self.name(node),
            state: self
                .topology
                .node(node)
                .map_or("removed", |node| self.state(node).name()),
            joining: joiner == Some(node),
            rebuilding: partition.replica(node).is_some_and(|one| one.rebuilding),
            holds: None,
        };
        partition.members().map(|one| holder(one.node)).collect()
    }
}

/// What each member of a partition holds of a key, in their order.
async fn holdings(
    call: &Call<'_>,
    namespace: &Arc<Namespace>,
    key: &Bytes,
    partition: &Partition,
) -> Result<Vec<Held>> {
    let until = call.deadline.until.min(Instant::now() + ANSWER_WITHIN);
    let request = |epoch| {
        PeerRequest::Key(KeyRequest {
            epoch,
            namespace: namespace.id(),
            key: key.clone(),
            request: ReplicaRequest::Read,
        })
    };
    if call.app.member.get().is_none() {
        let reply = call.app.ring.serve(request(Epoch::default()), until).await;
        return Ok(vec![Held::of(reply)]);
    };
    let request = request(partition.epoch);
    let me = call.app.node.identity().node;
    // All at once: one that is down holds nobody up.
    let asked = partition.members().map(|replica| {
        let ring = Arc::clone(&call.app.ring);
        let (to, request) = (replica.node, request.clone());
        tokio::spawn(async move {
            match to == me {
                true => ring.serve(request, until).await,
                false => ring.ask(to, &request, until).await,
            }
        })
    });
    let asked: Vec<_> = asked.collect();
    let mut held = Vec::with_capacity(asked.len());
    for reply in asked {
        held.push(match reply.await {
            Ok(reply) => Held::of(reply),
            Err(_) => Held::failed("the question failed; the server's log says more"),
        });
    }
    Ok(held)
}

impl Held {
    fn of(reply: PeerReply) -> Self {
        let found = match reply {
            PeerReply::Found(None) => return Self::default(),
            PeerReply::Found(Some(found)) => found,
            PeerReply::Failed(failure) => return Self::failed(failure),
            _ => return Self::failed("answered something else"),
        };
        match Object::decode(&found.record, found.deadline) {
            Err(damage) => Self::failed(damage),
            Ok(object) => {
                let siblings = object.siblings();
                let is_live = |one: &Sibling| one.kind != Kind::Tombstone;
                Self {
                    version: object.latest().map(|one| one.version.to_string()),
                    siblings: siblings.len(),
                    tombstone: !siblings.iter().any(is_live),
                    expires_at: siblings.iter().filter_map(|one| one.deadline).max(),
                    failure: None,
                }
            }
        }
    }

    fn failed(why: impl ToString) -> Self {
        Self {
            failure: Some(why.to_string()),
            ..Self::default()
        }
    }
}
