//! Finds a cluster for a node without a store: runs the bootstrap election over the network, and
//! sends the join request once a member has responded.
//!
//! A node that only joins runs the same loop without voting. Meanwhile the peer port answers the
//! polls of other new nodes. It also records the *callers*: the members that try to connect because
//! a peer of theirs had this address. A node that may found a cluster joins theirs instead.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use ringwood_control::bootstrap::{
    Answer, Election, PartitionsRequest, Phase, Record, Seed, Status, Wait,
};
use ringwood_control::topology::NewNode;
use ringwood_node::{BootstrapState, JoinRequest, JoinResponse, NodeConfig, OpenError};
use ringwood_protocol::Time;
use ringwood_types::NodeId;
use ringwood_wire::handshake::{self, Identity, Refusal};
use ringwood_wire::{Encoded, Kind};
use tokio::time::{Instant, sleep};

use super::error::{JOIN_TIMEOUT, JoinError};
use super::record_file::{Progress, RecordFile};
use super::seeds::Seeds;
use super::{demands, floor};
use crate::peer::{ConnectionError, PeerConfig, PeerListener, RpcHandler, join_call, poll_seed};

/// Timeout of one join request.
const RPC_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum number of redirects that one join request follows.
const REDIRECTS_MAX: usize = 3;
/// The pause between two rounds grows with the time spent waiting, within these limits.
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// The maximum number of callers that are remembered. One that responds is enough.
const CALLERS_MAX: usize = 8;

/// The state that the discovery loop shares with the peer port.
pub(super) struct Discovery {
    me: NewNode,
    /// The number of nodes that found a cluster together, or 0 if this node only joins.
    expect: u32,
    /// Whether this is a first node, which has no seeds.
    is_first: bool,
    /// The peer addresses of the callers.
    callers: Mutex<BTreeSet<String>>,
    /// The configuration of the store, which must suit the cluster's number of partitions.
    store: NodeConfig,
    config: PeerConfig,
    election: Mutex<Election>,
    started: Instant,
}

impl Discovery {
    pub(super) fn new(
        me: NewNode,
        expect: u32,
        seeds: &Seeds,
        store: &NodeConfig,
        record: Record,
        config: PeerConfig,
    ) -> Self {
        let is_first = seeds.is_empty();
        let election = match is_first {
            true => Election::of_first_node(me.clone(), record),
            false => Election::new(me.clone(), expect, record),
        };
        Self {
            expect: election.status().expect,
            election: Mutex::new(election.with_partitions(store.partitions.unwrap_or_default())),
            me,
            is_first,
            callers: Mutex::default(),
            store: store.clone(),
            config,
            started: Instant::now(),
        }
    }

    /// Runs until the node has been admitted or elected. The result is durable.
    pub(super) async fn run(
        self,
        listener: &PeerListener,
        seeds: &mut Seeds,
        file: &RecordFile,
    ) -> Result<Progress, JoinError> {
        // INVARIANT bootstrap-3: the node's id is durable before a peer learns it.
        let record = self.election().record().clone();
        self.store(file, record, None).await?;
        let this = Arc::new(self);
        let found = tokio::select! {
            found = this.search(seeds, file) => found,
            never = listener.serve_until_dropped(this.config.clone(), Arc::clone(&this)) => never,
        };
        let is_refused = matches!(
            found,
            Err(JoinError::Refused(_) | JoinError::Partitions { .. } | JoinError::Open(_))
        );
        if is_refused && this.expect == 0 {
            // The refusal may concern the stored id, so the next start draws another.
            file.remove()?;
        }
        found
    }

    async fn search(&self, seeds: &mut Seeds, file: &RecordFile) -> Result<Progress, JoinError> {
        let mut last_wait = None;
        loop {
            if self.is_first && file.has_new_cluster_mark() {
                let mut record = self.election().record().clone();
                record.phase = Phase::Founding { voters: Vec::new() };
                return self.store(file, record, None).await;
            }
            let status = self.election().status();
            let mut round = seeds.poll(&self.config, &status).await;
            let mut members = Vec::from_iter(round.members.iter().map(ToString::to_string));
            if members.is_empty()
                && let Some(member) = self.poll_callers(seeds, &status).await
            {
                let (v4, v6) = (vec![Answer::Member], Vec::new());
                round.seeds.push(Seed { v4, v6 });
                members.push(member);
            }
            let next = self.election().on_round(self.now(), &round.seeds);
            if let Some(record) = next {
                let progress = self.store(file, record, None).await?;
                if let Phase::Founding { voters } = &progress.record.phase {
                    let nodes = voters.len() + 1;
                    tracing::info!(nodes, "this node was elected to found the cluster");
                    return Ok(progress);
                }
            }
            for member in &members {
                if self.check_partitions(member, seeds).await?
                    && self.check_protections(member, seeds).await?
                    && let Some(welcome) = self.request_join(member, seeds).await?
                {
                    let record = self.election().record().clone();
                    return self.store(file, record, Some(welcome)).await;
                }
            }
            let waited = self.started.elapsed();
            if self.expect > 0 {
                let wait = self.election().wait(&round.seeds);
                if members.is_empty() && last_wait.replace(wait) != Some(wait) {
                    self.log(wait);
                }
            } else if let (Some((address, source)), []) = (round.refusal, &round.members[..]) {
                return Err(JoinError::Handshake { address, source });
            } else if waited >= JOIN_TIMEOUT {
                let last = seeds.last_problem();
                let last = last.unwrap_or("--join lists only this node; add another member");
                return Err(JoinError::TimedOut { last: last.into() });
            }
            sleep((waited / 20).clamp(PAUSE_MIN, PAUSE_MAX)).await;
        }
    }

    /// Returns the address of a caller that has proved to be a member. A caller that does not
    /// respond is dropped until it calls again.
    async fn poll_callers(&self, seeds: &mut Seeds, status: &Status) -> Option<String> {
        let callers = self.callers().clone();
        for address in callers {
            let deadline = Instant::now() + handshake::TIMEOUT;
            match poll_seed(&address, &self.config, status, deadline).await {
                Ok(None) => return Some(address),
                Ok(Some(_)) => {}
                Err(error) => seeds.report(format!(
                    "a member of an existing cluster expects its peer at this node's address, so this \
                     node founds no other cluster. It cannot reach that member at {address} ({error})"
                )),
            }
            self.callers().remove(&address);
        }
        None
    }

    /// Checks the configuration against a member's number of partitions, before a join request
    /// changes the cluster. Returns `false` if the member did not answer.
    async fn check_partitions(&self, address: &str, seeds: &mut Seeds) -> Result<bool, JoinError> {
        let deadline = Instant::now() + RPC_TIMEOUT;
        let cluster = match join_call(address, &self.config, &PartitionsRequest, deadline).await {
            Ok(cluster) => cluster,
            Err(error) => {
                seeds.report(unanswered(address, &error));
                return Ok(false);
            }
        };
        if let Some(asked) = self.store.partitions.filter(|&asked| asked != cluster) {
            return Err(JoinError::Partitions { cluster, asked });
        }
        self.store.check_log_segment_len(cluster)?;
        Ok(true)
    }

    /// Checks this node's protections against a member's demands, before a join request changes the
    /// cluster. Returns `false` if the member did not answer, or if its cluster is below the floor.
    async fn check_protections(&self, address: &str, seeds: &mut Seeds) -> Result<bool, JoinError> {
        match demands::ask(address, &self.config).await {
            Ok(report) => {
                (self.store.protections.check(report.demanded)).map_err(OpenError::from)?
            }
            // Only the previous release lacks this request, and only its clusters can be below the floor.
            Err(ConnectionError::Unsupported)
                if floor::is_below_floor(address, &self.config).await =>
            {
                seeds.report(format!(
                    "the cluster of the member at {address} has not finished its upgrade to the previous \
                     release, so this node cannot join it; run `ringwood cluster upgrade finish` there"
                ));
                return Ok(false);
            }
            // The node checks the demands again when it receives the topology.
            Err(ConnectionError::Unsupported) => {}
            Err(error) => {
                seeds.report(unanswered(address, &error));
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Sends a join request to a member and follows its redirects. Returns `None` if the request
    /// should be repeated later.
    async fn request_join(
        &self,
        member: &str,
        seeds: &mut Seeds,
    ) -> Result<Option<BootstrapState>, JoinError> {
        let (join, mut address) = (JoinRequest(self.me.clone()), member.to_owned());
        for _ in 0..=REDIRECTS_MAX {
            let deadline = Instant::now() + RPC_TIMEOUT;
            match join_call(&address, &self.config, &join, deadline).await {
                Ok(JoinResponse::Accepted(welcome)) => return Ok(Some(*welcome)),
                Ok(JoinResponse::Refused(refused)) => return Err(JoinError::Refused(refused)),
                Ok(JoinResponse::MemberRunning(node)) => {
                    return Err(JoinError::AlreadyRunning(node));
                }
                // A leader at this node's address is the process that ran here before.
                Ok(JoinResponse::Redirect(_, leader)) if leader != self.me.peer_address => {
                    address = leader;
                }
                Ok(JoinResponse::RetryLater | JoinResponse::Redirect(..)) => break,
                Err(error) => {
                    seeds.report(unanswered(&address, &error));
                    return Ok(None);
                }
            }
        }
        seeds.report(format!(
            "the cluster cannot admit this node yet; the request is repeated. A majority of the \
             voters must be running, and an earlier node named {} must be reported as down",
            self.me.name
        ));
        Ok(None)
    }

    /// Makes a record durable, and only then lets the election use it.
    async fn store(
        &self,
        file: &RecordFile,
        record: Record,
        welcome: Option<BootstrapState>,
    ) -> Result<Progress, JoinError> {
        let progress = Progress { record, welcome };
        file.store(&progress).await?;
        self.election().on_stored(progress.record.clone());
        Ok(progress)
    }

    fn log(&self, wait: Wait) {
        match wait {
            Wait::Nodes(present) => tracing::info!(
                "waiting to found a cluster: this node sees {present} of {} nodes",
                self.expect
            ),
            Wait::Votes => tracing::info!("electing the node that founds the cluster"),
            Wait::Seeds => tracing::warn!(
                "enough nodes are running, but they are not a majority of the --join addresses; \
                 start more of the listed nodes, or shorten the list on all nodes"
            ),
            Wait::Candidate(candidate) => tracing::warn!(
                "this node has voted for node {candidate} to found the cluster, and waits for it to \
                 return. If that node has lost its disk and no node has become ready, stop all \
                 nodes and empty their data directories"
            ),
            Wait::Evidence => tracing::warn!(
                "this node has an empty data directory and no --join, so it does not serve yet. It \
                 founds a cluster when a second node asks to join it at {}, and it rejoins its \
                 former cluster when a member contacts it. To found a cluster alone, run \
                 `ringwood init {}`. To join a cluster, restart with --join",
                self.me.peer_address,
                self.store.engine.path.display()
            ),
            Wait::Member => tracing::warn!(
                "a cluster exists, but none of its members responds; this node will not found \
                 another. Start a member. If all members are lost, stop all nodes and empty their \
                 data directories"
            ),
        }
    }

    fn election(&self) -> MutexGuard<'_, Election> {
        self.election.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn callers(&self) -> MutexGuard<'_, BTreeSet<String>> {
        self.callers.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn now(&self) -> Time {
        Time::ZERO.after(self.started.elapsed())
    }
}

fn unanswered(address: &str, error: &ConnectionError) -> String {
    format!(
        "the member at {address} did not answer the join request ({error}); check that it is \
         running and reachable from this node"
    )
}

impl RpcHandler for Discovery {
    fn admit(&self, peer: &Identity) -> Result<(), Refusal> {
        match peer.cluster {
            Some(_) => Err(Refusal::NoCluster),
            None => Ok(()),
        }
    }

    fn handle_hello(&self, peer: &Identity) {
        // A node that only joins keeps to the cluster that its operator has named.
        if peer.cluster.is_none() || self.expect == 0 {
            return;
        }
        self.election().on_call(self.now());
        let mut callers = self.callers();
        if callers.len() < CALLERS_MAX {
            callers.insert(peer.address.clone());
        }
    }

    async fn handle_request(&self, _: NodeId, _: Kind, _: Vec<u8>) -> Option<Vec<u8>> {
        None
    }

    fn handle_bootstrap_poll(&self, payload: &[u8]) -> Option<Vec<u8>> {
        let theirs = Status::decode(payload).ok()?;
        Some(self.election().on_poll(self.now(), theirs).to_vec())
    }
}
