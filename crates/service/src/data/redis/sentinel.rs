//! The queries of Redis Sentinel, with which a client finds a live node.
//!
//! Every node serves every key, so each acts as a sentinel that names itself as the primary. A node
//! that cannot serve reports that primary as down, and the client asks its next sentinel.

use std::net::SocketAddr;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use ringwood_api::json::NodeState;
use ringwood_node::Cluster;
use ringwood_redis::command::{Command, Id};
use ringwood_redis::resp::Reply;

use crate::auth::Principal;
use crate::backend::Backend;
use crate::runtime::RedisRequest;

/// The names that `SENTINEL MASTERS` lists. The other queries accept any name.
const NAMES: [&str; 2] = ["mymaster", "ringwood"];

/// Runs a subcommand for a client that has connected to the address `own`.
pub(super) async fn run(
    backend: &Backend,
    principal: &Principal,
    command: &Command,
    own: SocketAddr,
) -> Reply {
    let is_live = is_live(backend).await;
    let (host, port) = (own.ip().to_canonical().to_string(), own.port());
    let others = backend.node.view().map_or(0, |view| {
        view.nodes()
            .iter()
            .filter(|node| node.state.is_active())
            .skip(1)
            .count()
    });
    let primary = |name: Bytes| {
        let flags = if is_live {
            "master"
        } else {
            "master,s_down,o_down"
        };
        let mut fields = describe(name, &host, port, flags);
        let counts = [
            ("num-slaves", 0),
            ("num-other-sentinels", others),
            ("quorum", 1),
        ];
        fields.extend(
            counts.map(|(name, count)| (Reply::bulk(name), Reply::bulk(count.to_string()))),
        );
        Reply::Map(fields)
    };
    match command.spec().id {
        Id::SentinelAddress if is_live => {
            Reply::from_iter([host, port.to_string()].map(Reply::bulk))
        }
        Id::SentinelAddress => Reply::NullArray,
        Id::SentinelMaster => primary(command.args()[2].clone()),
        Id::SentinelMasters => NAMES.into_iter().map(Bytes::from).map(primary).collect(),
        Id::SentinelSentinels if principal.may_monitor() => other_listeners(backend).await,
        _ => Reply::Array(Vec::new()),
    }
}

/// Returns whether the node is ready. A member without a metadata leader may be cut off.
async fn is_live(backend: &Backend) -> bool {
    let has_leader = match backend.member() {
        Some(member) => member
            .inspect(|cluster: &Cluster| cluster.status().leader)
            .await
            .flatten()
            .is_some(),
        None => true,
    };
    let is_ready = matches!(backend.state().0, NodeState::Ready | NodeState::DiskFull);
    has_leader && is_ready && !backend.is_driver_blocked.load(Relaxed)
}

async fn other_listeners(backend: &Backend) -> Reply {
    let Some(member) = backend.member() else {
        return Reply::Array(Vec::new());
    };
    let answers = member
        .ask_redis_listeners(RedisRequest::Address, |_| true)
        .await;
    let list = move |cluster: &Cluster| {
        let listeners = answers.into_iter().filter_map(|(id, answer)| {
            let address: SocketAddr = answer.ok()??.parse().ok()?;
            let node = cluster.topology()?.nodes().find(|node| node.id == id)?;
            let host = match address.ip().is_unspecified() {
                true => node
                    .peer_address
                    .rsplit_once(':')?
                    .0
                    .replace(['[', ']'], ""),
                false => address.ip().to_string(),
            };
            Some(Reply::Map(describe(
                node.name.clone().into(),
                &host,
                address.port(),
                "sentinel",
            )))
        });
        listeners.collect()
    };
    Reply::Array(member.inspect(list).await.unwrap_or_default())
}

fn describe(name: Bytes, host: &str, port: u16, flags: &'static str) -> Vec<(Reply, Reply)> {
    let fields = [
        ("name", name),
        ("ip", host.to_owned().into()),
        ("port", port.to_string().into()),
        ("flags", flags.into()),
    ];
    fields
        .map(|(name, value)| (Reply::bulk(name), Reply::Bulk(value)))
        .into()
}
