//! Runs the node's [roster](ringwood_redis::discovery), and sends clients away from a node that cannot
//! serve them.
//!
//! Redis libraries look for another node only after their connection has closed. A node therefore
//! *sheds* its clients while it is cut off, or while its disk fails and another listener works. It is
//! *cut off* if it reaches no majority of any Raft group, so that no strong request can succeed on it.

use std::net::SocketAddr;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use ringwood_api::error::Code;
use ringwood_api::json::NodeState;
use ringwood_node::DefaultLevel;
use ringwood_protocol::view::ViewNode;
use ringwood_redis::command::{Command, Group};
use ringwood_redis::discovery::{
    Directory, Listener, Mode, Report, Roles, Roster, SILENT_TICKS, cluster, sentinel,
};
use ringwood_redis::resp::Reply;
use ringwood_redis::session::Database;
use ringwood_types::NodeId;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::Redis;
use crate::error::{Result, ServiceError};
use crate::runtime::{Member, RolesRequest};

/// The time between two polls of each peer. In a large cluster it grows with the number of peers.
const TICK: Duration = Duration::from_millis(500);
const TICK_PER_PEER: Duration = Duration::from_millis(20);
/// A late report still counts, so that a slow peer is not taken for a silent one.
const POLL_TIMEOUT: Duration = Duration::from_secs(10);
/// A peer of this age has missed a whole poll.
const DOUBT_TICKS: u32 = 2;

/// The way in which the Redis listener presents the cluster to its clients.
#[derive(Clone, Debug)]
pub struct RespOptions {
    /// The host and the port that are announced for this node, instead of the listener's own.
    pub advertise: Option<(String, u16)>,
    /// The names of the primary in `SENTINEL MASTERS` and in the events of Sentinel.
    pub sentinel_names: Vec<String>,
    /// Whether the main listener presents itself as a node of a Redis Cluster.
    pub cluster_mode: bool,
    /// Whether each main listener has a share of the slots, instead of the primary having them all.
    pub spread_slots: bool,
    /// Whether an outage gives `LOADING` and closes connections, instead of giving `TRYAGAIN`.
    pub shed_clients: bool,
    /// How far the invalidations of `CLIENT TRACKING` may fall behind, before clients must drop their caches.
    pub tracking_lag: Duration,
    /// The further listeners. They need the main listener.
    pub roles: Vec<RoleListener>,
}

/// A listener that presents itself only as a sentinel, or only as a node of a Redis Cluster.
#[derive(Clone, Debug)]
pub struct RoleListener {
    /// The role.
    pub mode: Mode,
    /// The address to bind.
    pub listen: SocketAddr,
    /// The host and the port that are announced, instead of the listener's own.
    pub advertise: Option<(String, u16)>,
}

impl RespOptions {
    /// Returns the mode of the listener that has accepted a connection to `local`.
    pub(super) fn mode_at(&self, local: SocketAddr) -> Mode {
        match self.role_at(local) {
            Some(role) => role.mode,
            None if self.cluster_mode => Mode::Cluster,
            None => Mode::Standalone,
        }
    }

    fn role_at(&self, local: SocketAddr) -> Option<&RoleListener> {
        self.roles.iter().find(|RoleListener { listen, .. }| {
            let is_wildcard = listen.ip().is_unspecified() && listen.is_ipv4() == local.is_ipv4();
            listen.port() == local.port() && (is_wildcard || listen.ip() == local.ip())
        })
    }

    /// Applies the advertised address to this node's listener for `role`, or to its main listener. A role
    /// without such an address has the advertised host of the main listener.
    fn advertised(&self, role: Option<&RoleListener>, own: Listener) -> Listener {
        let main = self.advertise.clone();
        let address = match role {
            Some(role) => role
                .advertise
                .clone()
                .or(main.map(|(host, _)| (host, own.port))),
            None => main,
        };
        match address {
            Some((host, port)) => Listener { host, port, ..own },
            None => own,
        }
    }
}

impl Default for RespOptions {
    fn default() -> Self {
        Self {
            advertise: None,
            sentinel_names: ["mymaster", "ringwood"].map(String::from).into(),
            cluster_mode: false,
            spread_slots: false,
            shed_clients: true,
            tracking_lag: Duration::from_millis(750),
            roles: Vec::new(),
        }
    }
}

#[derive(Default)]
pub(super) struct Discovery {
    options: OnceLock<RespOptions>,
    /// Whether this node is cut off, whatever the options are.
    is_cut_off: AtomicBool,
    is_shedding: AtomicBool,
    may_shed_soon: AtomicBool,
}

impl Discovery {
    /// Waits while the peers are falling silent. A write can lose its quorum before the node sheds its
    /// clients, and `UNCONFIRMED` would end a worker that survives a closed connection.
    #[cold]
    pub(super) async fn await_verdict(&self) {
        for _ in (0..SILENT_TICKS).take_while(|_| self.may_shed_soon.load(Relaxed)) {
            sleep(TICK).await;
        }
    }

    pub(super) fn configure(&self, options: RespOptions) {
        let _ = self.options.set(options);
    }

    pub(super) fn options(&self) -> &RespOptions {
        self.options.get_or_init(RespOptions::default)
    }

    #[inline]
    pub(super) fn is_shedding(&self) -> bool {
        self.is_shedding.load(Relaxed)
    }
}

/// Runs `SENTINEL`, `CLUSTER` or the `ROLE` of a sentinel, for a client that has connected to the address `local`.
pub(super) fn answer(redis: Redis<'_>, command: &Command, local: SocketAddr) -> Result<Reply> {
    let (options, is_cluster) = (redis.options(), command.spec().group == Group::Cluster);
    if is_cluster && options.mode_at(local) != Mode::Cluster {
        // Libraries compare the whole text.
        return Ok(Reply::error(
            "ERR This instance has cluster support disabled",
        ));
    }
    if !is_healthy(redis) || redis.state.discovery.is_cut_off.load(Relaxed) {
        return Err(refusal());
    }
    let directory = directory(redis, local);
    let role = options.role_at(local).map(|role| role.mode);
    let names = &options.sentinel_names;
    Ok(match role {
        // Some libraries fail over only to another primary, so a cluster port always has several.
        _ if is_cluster => {
            cluster::answer(command, &directory, role.is_some() || options.spread_slots)
        }
        Some(Mode::Sentinel) => sentinel::refuse_other_name(command, names)
            .unwrap_or_else(|| sentinel::answer(command, &directory, names)),
        Some(_) => Reply::error("ERR unknown command 'SENTINEL': this is a cluster port"),
        None => sentinel::answer(command, &directory, names),
    })
}

/// Returns the section `Sentinel` of `INFO`, if `local` belongs to a Sentinel port.
pub(super) fn sentinel_info(redis: Redis<'_>, local: SocketAddr) -> String {
    match redis.options().mode_at(local) {
        Mode::Sentinel => sentinel::info(&directory(redis, local), &redis.options().sentinel_names),
        _ => String::new(),
    }
}

/// Returns the listeners of the same kind as the one at `local`. The primary is always a main listener.
fn directory(redis: Redis<'_>, local: SocketAddr) -> Directory {
    let options = redis.options();
    let node = redis.backend.node.identity().node.get();
    // Without a roster, the client's connection shows a host at which this node is reachable.
    let unlisted = |role: Option<&RoleListener>, bound: SocketAddr| {
        let reachable = if bound.ip().is_unspecified() {
            local
        } else {
            bound
        };
        let own = Listener {
            node,
            name: String::new(),
            host: reachable.ip().to_canonical().to_string(),
            port: bound.port(),
        };
        options.advertised(role, own)
    };
    let main = redis.backend.resp_address().unwrap_or(local);
    let roster = redis.backend.replication.redis.roster();
    let mut directory =
        (roster.directory(node)).unwrap_or_else(|| Directory::alone(unlisted(None, main)));
    let is_listed = directory.listeners.iter().any(|one| one.node == node);
    if let Some(role) = options.role_at(local) {
        directory.listeners = roster.peers_with(role.mode).cloned().collect();
        // A leaving node lists itself only if no peer has the role.
        if is_listed || directory.listeners.is_empty() {
            let own = roster.roles.iter().find(|(mode, _)| *mode == role.mode);
            let own = own.map_or_else(|| unlisted(Some(role), role.listen), |(_, own)| own.clone());
            directory.listeners.push(own);
            directory.listeners.sort();
        }
    }
    directory
}

/// Returns the error of a node that sends its clients away.
pub(super) fn refusal() -> ServiceError {
    let detail = "this node is not ready, or reaches no quorum; connect to another node";
    ServiceError::new(Code::Unavailable, detail)
}

/// Returns whether the clients of `database` are shed. An eventual namespace can work without a quorum.
pub(super) fn sheds_clients_of(redis: Redis<'_>, database: &Database) -> bool {
    redis
        .backend
        .node
        .in_namespace(database.namespace(), |one| one.policy().is_strong())
        .unwrap_or(true)
}

/// Polls the peers, and acts on their reports. Returns at once without a listener or a cluster.
pub(super) async fn follow_peers(redis: Redis<'_>) {
    let (backend, mut polls) = (redis.backend, FuturesUnordered::new());
    let Some((member, bound)) = backend.member().zip(backend.resp_address()) else {
        return;
    };
    let (listener, mut voters) = (&backend.replication.redis, Vec::new());
    let mut announced = Vec::new();
    loop {
        let mut peers = backend
            .node
            .view()
            .map(|view| view.nodes().to_vec())
            .unwrap_or_default();
        let own = peers
            .extract_if(.., |one| one.id == backend.node.identity().node)
            .next();
        peers.retain(|one| one.state.is_active());
        let tick = TICK.max(TICK_PER_PEER * u32::try_from(peers.len()).unwrap_or(0));
        let next_tick = Instant::now() + tick;
        let Some(own) = own else {
            sleep_until(next_tick).await;
            continue;
        };
        let latest = member.inspect(|cluster| cluster.status().members.voters().to_vec());
        voters = timeout(tick / 2, latest)
            .await
            .ok()
            .flatten()
            .unwrap_or(voters);
        listener.roster().tick(
            peers
                .iter()
                .map(|one| (one.id.get(), one.region == own.region)),
        );
        polls.extend(peers.into_iter().map(|peer| poll(member, peer)));
        let options = redis.options();
        let describe = |role: &RoleListener| {
            (
                role.mode,
                options.advertised(Some(role), listener_of(&own, role.listen)),
            )
        };
        listener.roster().roles = options.roles.iter().map(describe).collect();
        let own = options.advertised(None, listener_of(&own, bound));
        loop {
            review(redis, &own, &voters);
            announce_replicas(redis, own.node, &mut announced);
            tokio::select! {
                biased;
                Some(polled) = polls.next() => if let Some((from, report, roles)) = polled {
                    record(redis, from, report, roles);
                },
                () = sleep_until(next_tick) => break,
            }
        }
    }
}

async fn poll(member: &Member, peer: ViewNode) -> Option<(u64, Report, Roles)> {
    let until = Instant::now() + POLL_TIMEOUT;
    let answer = member.peers().call(peer.id, &RolesRequest::Report, until);
    let (report, roles) = answer.await.ok()?;
    Some((peer.id.get(), report, roles))
}

/// Records the response of a peer, and announces its Sentinel port if that was not listed.
fn record(redis: Redis<'_>, from: u64, report: Report, roles: Roles) {
    let find = |roster: &Roster| {
        roster
            .peers_with(Mode::Sentinel)
            .find(|one| one.node == from)
            .cloned()
    };
    let own = redis.backend.node.identity().node.get();
    let mut roster = redis.backend.replication.redis.roster();
    let before = find(&roster);
    roster.on_report(from, report, roles);
    if let Some(arrived) = find(&roster).filter(|one| Some(one) != before.as_ref())
        && let Some(directory) = roster.directory(own)
    {
        drop(roster);
        for name in &redis.options().sentinel_names {
            redis
                .hub()
                .deliver(&sentinel::arrival_event(name, &arrived, &directory.primary));
        }
    }
}

/// Decides whether this node accepts clients, and announces a change of the primary to its subscribers.
fn review(redis: Redis<'_>, own: &Listener, voters: &[NodeId]) {
    let (backend, state, options) = (redis.backend, &redis.state.discovery, redis.options());
    let (is_healthy, mut roster) = (is_healthy(redis), backend.replication.redis.roster());
    let is_cut_off = !reaches_quorum(redis, &roster, voters, SILENT_TICKS);
    let may_shed_soon =
        options.shed_clients && !is_cut_off && !reaches_quorum(redis, &roster, voters, DOUBT_TICKS);
    // Before the first choice, this node has named itself.
    let primary = |roster: &Roster| {
        roster
            .directory(own.node)
            .map_or_else(|| own.clone(), |found| found.primary)
    };
    let old = primary(&roster);
    let wants_clients = !backend.is_leaving() && !backend.node.is_in_maintenance();
    roster.choose((is_healthy && !is_cut_off && wants_clients).then(|| own.clone()));
    let (new, has_alternative) = (primary(&roster), roster.listeners().next().is_some());
    let has_peer = roster.reaches_peer(DOUBT_TICKS);
    drop(roster);

    state.is_cut_off.store(is_cut_off, Relaxed);
    backend.is_cut_off.store(
        is_cut_off && options.shed_clients && !may_serve_eventual(redis, has_peer),
        Relaxed,
    );
    // A starting node fails each command by itself, and must serve as soon as it is ready.
    let is_broken = !is_healthy && has_alternative && backend.node.placement().is_known();
    set_shedding(redis, options.shed_clients && (is_cut_off || is_broken));
    state.may_shed_soon.store(may_shed_soon, Relaxed);
    let has_switched = old != new;
    for name in options.sentinel_names.iter().filter(|_| has_switched) {
        for event in sentinel::switch_events(name, &old, &new) {
            redis.hub().deliver(&event);
        }
    }
    if has_switched {
        let message = sentinel::reconfigure_message();
        redis.hub().deliver_by_name(&message);
    }
}

/// Publishes the changes of the replicas since those that were `announced`, and updates that list.
fn announce_replicas(redis: Redis<'_>, own: u64, announced: &mut Vec<Listener>) {
    let directory = redis.backend.replication.redis.roster().directory(own);
    let Some(directory) = directory else {
        return;
    };
    if directory.replicas != *announced {
        for name in &redis.options().sentinel_names {
            for event in sentinel::replica_events(name, announced, &directory) {
                redis.hub().deliver(&event);
            }
        }
        *announced = directory.replicas;
    }
}

fn set_shedding(redis: Redis<'_>, sheds: bool) {
    match (
        redis.state.discovery.is_shedding.swap(sheds, Relaxed),
        sheds,
    ) {
        (false, true) => {
            tracing::warn!("closing the Redis connections: no quorum responds, or the disk fails");
            for client in redis.state.clients.list() {
                if sheds_clients_of(redis, client.database()) {
                    redis.state.controls.close(client.id());
                }
            }
        }
        (true, false) => tracing::info!("accepting Redis clients again"),
        _ => {}
    }
}

/// Returns whether a majority of the metadata group's `voters`, or of any shard's, has responded
/// within `ticks`.
fn reaches_quorum(redis: Redis<'_>, roster: &Roster, voters: &[NodeId], ticks: u32) -> bool {
    let (node, own) = (
        &redis.backend.node,
        redis.backend.node.identity().node.get(),
    );
    voters.is_empty()
        || roster.reaches_majority(own, ticks, voters.iter().map(|voter| voter.get()))
        || node.groups().is_some_and(|view| {
            view.groups.iter().any(|group| {
                roster.reaches_majority(
                    own,
                    ticks,
                    group.voters.iter().map(|voter| voter.node.get()),
                )
            })
        })
}

/// Returns whether an eventual namespace may still work at its default levels without a Raft quorum.
fn may_serve_eventual(redis: Redis<'_>, has_peer: bool) -> bool {
    let namespaces = redis.backend.node.namespace_admin().all();
    namespaces.iter().map(|one| one.policy()).any(|policy| {
        let levels = [policy.read_consistency, policy.write_consistency];
        !policy.is_strong() && (has_peer || levels.contains(&Some(DefaultLevel::One)))
    })
}

fn is_healthy(redis: Redis<'_>) -> bool {
    matches!(
        redis.backend.state().0,
        NodeState::Ready | NodeState::DiskFull
    ) && !redis.backend.is_driver_blocked.load(Relaxed)
}

/// Describes a listener. If it is `bound` to all addresses, it has the host of the node's HTTP API, or
/// its peer host if that API is only on loopback.
fn listener_of(node: &ViewNode, bound: SocketAddr) -> Listener {
    let is_loopback = node
        .client_address
        .parse()
        .is_ok_and(|http: SocketAddr| http.ip().is_loopback());
    let public = match is_loopback {
        true => &node.peer_address,
        false => &node.client_address,
    };
    let host = match public.rsplit_once(':') {
        Some((host, _)) if bound.ip().is_unspecified() => host.replace(['[', ']'], ""),
        _ => bound.ip().to_string(),
    };
    Listener {
        node: node.id.get(),
        name: node.name.clone(),
        host,
        port: bound.port(),
    }
}
