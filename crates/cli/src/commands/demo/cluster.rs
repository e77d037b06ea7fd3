//! Manages the node processes and fault proxies of a demo cluster, and executes actions on them.

pub(super) mod regions;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddr};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow};
use ringwood_api::json::{NodeRow, NodesReply};
use ringwood_cli_core::client::Client;
use ringwood_cli_core::outcome::UsageError;
use ringwood_client::blocking::Wait as _;
use ringwood_service::peer::{BlockedRoutes, FaultProxy, Wan};
use serde::{Deserialize, Serialize};
use tokio::task::JoinHandle;

use self::regions::Shipping;
use super::directory::{self, Directory};
use super::process::{Node, Process, cannot_listen};
use super::{Action, Demo, NODES_MAX, admin, groups};
use crate::config::DefaultMode;

/// Offsets of the proxy port and the peer port from a node's client port.
const PROXY_OFFSET: u16 = 100;
const PEER_OFFSET: u16 = 200;
/// The distance from a node's HTTP port to its Redis port.
const RESP_OFFSET: u16 = 300;
/// Timeout of a request for the node list.
const REPORT_TIMEOUT: Duration = Duration::from_millis(400);

/// How long to wait for the cluster to mark a node as down.
const DETECTION_TIMEOUT: Duration = Duration::from_secs(30);
/// Settings that detect a failed node within seconds.
const FAST_FAILURE_DETECTION: &[&str] = &[
    "cluster",
    "settings",
    "--gossip-interval=250ms",
    "--suspicion-threshold=1500ms",
    "--down-threshold=5s",
    "--permanent-failure-threshold=60s",
];

/// One node of the demo cluster.
struct Member {
    node: Node,
    process: Option<Process>,
    /// The task that proxies peer connections to the node.
    proxy: JoinHandle<()>,
}

impl Drop for Member {
    fn drop(&mut self) {
        self.proxy.abort();
    }
}

/// The nodes of a demo cluster.
pub(super) struct Cluster {
    base_port: u16,
    /// Whether the nodes serve the Redis protocol.
    has_resp: bool,
    /// The number of partitions of the ring, if the user has chosen one.
    partitions: Option<u32>,
    default_mode: DefaultMode,
    dir: Directory,
    members: BTreeMap<u16, Member>,
    cuts: BlockedRoutes,
    wan: Wan,
    /// The current network partition, as the user wrote it.
    partition: Option<String>,
}

/// A snapshot of the cluster for display.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Report {
    pub(super) dir: String,
    pub(super) partition: Option<String>,
    #[serde(rename = "nodes")]
    pub(super) rows: Vec<Row>,
    /// The node that reported the states.
    pub(super) reported_by: Option<String>,
    /// The replication between each pair of regions.
    #[serde(default)]
    pub(super) shipping: Vec<Shipping>,
    /// The bytes that have crossed the link between regions.
    #[serde(default)]
    pub(super) wan_bytes: u64,
}

/// The status of one node.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Row {
    pub(super) name: String,
    pub(super) url: String,
    pub(super) region: Option<String>,
    #[serde(flatten)]
    pub(super) process: ProcessState,
    /// The node's state according to the reporting node.
    pub(super) state: Option<String>,
    pub(super) why: Option<String>,
}

/// The state of a node's process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "process", content = "pid", rename_all = "snake_case")]
pub(super) enum ProcessState {
    /// Running, with this process id.
    Running(u32),
    /// Stopped by SIGSTOP, with this process id.
    Paused(u32),
    /// Not running.
    Exited,
}

impl Cluster {
    /// Creates an empty cluster and its directory.
    ///
    /// # Errors
    /// If the directory cannot be created, or is in use.
    pub(super) fn new(options: &Demo) -> Result<Self> {
        Ok(Self {
            base_port: options.base_port,
            has_resp: options.resp,
            partitions: options.partitions,
            default_mode: options.default_mode,
            dir: Directory::open(options.dir.as_deref(), options.base_port)?,
            members: BTreeMap::new(),
            cuts: BlockedRoutes::default(),
            wan: Wan::new(options.round_trip.into()),
            partition: None,
        })
    }

    /// Starts one node for each item of `regions`, and returns the number of nodes. Nodes that an
    /// earlier run added start too and keep their regions. Nodes that it removed stay removed.
    ///
    /// # Errors
    /// If a node fails to start.
    pub(super) async fn start(&mut self, regions: &[Option<&str>]) -> Result<usize> {
        let numbers = self.dir.nodes_to_start(regions.len());
        for &number in &numbers {
            let stored = Node::stored_region(&self.dir.node(number));
            let given = regions.get(usize::from(number - 1)).copied().flatten();
            self.add(number, stored.or(given.map(str::to_owned)))
                .await?;
        }
        self.found_regions_together();
        self.launch(numbers).await?;
        let first = self.members.values().next().map(|member| member.node.url());
        let first = first.context("the cluster has no nodes")?;
        admin::configure(&first, &["cluster", "rebalance", "--wait"]).await?;
        self.replicate_to_regions().await?;
        // Shorten the failure detector's timeouts, so that injected faults show up quickly. Do that
        // last: on a slow machine, moving partitions can delay healthy nodes beyond these timeouts.
        admin::configure(&first, FAST_FAILURE_DETECTION).await?;
        Ok(self.members.len())
    }

    /// Executes an action and returns a confirmation message.
    ///
    /// # Errors
    /// [`UsageError`] if the action is invalid. It has had no effect in that case.
    pub(super) async fn execute(&mut self, action: &Action) -> Result<String> {
        match action {
            Action::Kill { nodes } => {
                self.running(nodes)?.into_iter().for_each(Process::kill);
                Ok(format!("killed {}", nodes.join(", ")))
            }
            Action::Pause { nodes } => {
                let mut paused = self.running(nodes)?.into_iter();
                paused.try_for_each(|process| process.pause(true))?;
                Ok(format!("paused {}", nodes.join(", ")))
            }
            Action::Resume { nodes } => {
                let mut resumed = self.running(nodes)?.into_iter();
                resumed.try_for_each(|process| process.pause(false))?;
                Ok(format!("resumed {}", nodes.join(", ")))
            }
            Action::Restart { nodes } => self.restart(nodes).await,
            Action::Wipe { node } => self.wipe(node).await,
            Action::Partition { groups } => {
                let text = groups.join(" ");
                let names = self.members.values();
                let names = names.map(|member| member.node.name.clone()).collect();
                self.cuts.set(groups::ways(&text, &names)?);
                let message = format!("partitioned: {text}");
                self.partition = Some(text);
                Ok(message)
            }
            Action::Heal => {
                self.cuts.set([]);
                self.partition = None;
                Ok("all nodes are connected again".to_owned())
            }
            Action::Cut { region } => self.cut(region.as_deref()),
            Action::Add { in_region } => {
                let region = self.region_of_new_node(in_region.as_deref())?;
                let number = self.add_next(region).await?;
                self.launch([number].into()).await
            }
            Action::AddRegion { name } => self.add_region(name).await,
            Action::Remove { node } => self.remove(node).await,
            Action::Replace { node } => self.replace(node).await,
        }
    }

    /// Collects the status of all nodes.
    pub(super) async fn report(&mut self) -> Report {
        let (reported_by, seen) = self.ask().await.unzip();
        let shipping = self.shipping().await;
        let seen: Vec<NodeRow> = seen.unwrap_or_default();
        let rows = self.members.values_mut().map(|member| {
            let seen = seen.iter().find(|seen| seen.name == member.node.name);
            Row {
                name: member.node.name.clone(),
                url: member.node.url(),
                region: member.node.region.clone(),
                process: process_state(&mut member.process),
                state: seen.map(|seen| seen.state.clone()),
                why: seen.map(|seen| seen.why.clone()),
            }
        });
        Report {
            rows: rows.collect(),
            dir: self.dir.path().display().to_string(),
            partition: self.partition.clone(),
            reported_by,
            shipping,
            wan_bytes: self.wan.bytes(),
        }
    }

    /// Stops all nodes gracefully and deletes a temporary directory.
    ///
    /// # Errors
    /// If the directory cannot be deleted.
    pub(super) async fn end(mut self) -> Result<()> {
        let mut processes: Vec<Process> = self
            .members
            .values_mut()
            .filter_map(|member| member.process.take())
            .collect();
        end(&mut processes).await;
        self.dir.close()
    }

    /// Registers a node and starts its proxy, but not its process.
    async fn add(&mut self, number: u16, region: Option<String>) -> Result<()> {
        let at = |port| SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        let port = self.base_port + number;
        let node = Node {
            name: format!("n{number}"),
            dir: self.dir.node(number),
            listen: at(port),
            resp_listen: self.has_resp.then(|| at(port + RESP_OFFSET)),
            peer_listen: at(port + PEER_OFFSET),
            proxy_address: at(port + PROXY_OFFSET),
            join: None,
            founders: Vec::new(),
            partitions: self.partitions,
            default_mode: self.default_mode,
            region,
        };
        node.check_ports()?;
        if let Some(region) = &node.region {
            self.wan.place(&node.name, region);
        }
        let bound = FaultProxy::bind(
            node.proxy_address,
            node.name.as_str(),
            node.peer_listen,
            self.cuts.clone(),
        );
        let proxy = bound
            .await
            .map_err(|error| cannot_listen(node.proxy_address, &error))?;
        let member = Member {
            node,
            process: None,
            proxy: tokio::spawn(proxy.with_wan(self.wan.clone()).serve()),
        };
        self.members.insert(number, member);
        Ok(())
    }

    /// Like [`Self::add`], with the next unused number.
    async fn add_next(&mut self, region: Option<String>) -> Result<u16> {
        let last = self.members.keys().next_back().copied().unwrap_or(0);
        if last == NODES_MAX {
            return Err(
                UsageError::new(format!("a demo cluster has at most {NODES_MAX} nodes")).into(),
            );
        }
        self.add(last + 1, region).await?;
        Ok(last + 1)
    }

    /// Starts nodes concurrently, because former members may need each other to become ready.
    ///
    /// A new node joins through a running node, or else through a former member. If there is
    /// neither, the first node creates the cluster.
    async fn launch(&mut self, numbers: BTreeSet<u16>) -> Result<String> {
        let member = |number: &u16| self.members.get(number);
        let was_member = |number: &&u16| member(number).is_some_and(|one| one.node.data().is_dir());
        let first = numbers.iter().find(was_member).or(numbers.first()).copied();
        let through = self.any_running(None).or(first);
        let through = through
            .and_then(|number| Some((number, self.members.get(&number)?.node.proxy_address)));
        for number in &numbers {
            let member = self.members.get_mut(number).context("unknown node")?;
            let others = through.filter(|(through, _)| through != number);
            member.node.join = others.map(|(_, proxy_address)| proxy_address);
            member.process = Some(member.node.start()?);
            member.node.founders.clear();
        }
        let mut message = Vec::new();
        for number in &numbers {
            let member = self.members.get_mut(number).context("unknown node")?;
            let process = member
                .process
                .as_mut()
                .context("the node was not started")?;
            // A node on a minority side becomes ready only after a `heal`, which must not wait.
            let remark = match &self.partition {
                Some(_) => "; it may not be ready until the network partition is healed",
                None => process.ready(&member.node).await.map(|()| "")?,
            };
            message.push(format!(
                "{} is running as process {}{remark}",
                member.node.name,
                process.id()
            ));
        }
        Ok(message.join(", "))
    }

    async fn restart(&mut self, nodes: &[String]) -> Result<String> {
        let numbers = nodes.iter().map(|node| self.number(node));
        let numbers: BTreeSet<u16> = numbers.collect::<Result<_, _>>()?;
        let ended = self.members.iter_mut();
        let ended = ended.filter(|(number, _)| numbers.contains(number));
        let mut ended: Vec<Process> = ended
            .filter_map(|(_, member)| member.process.take())
            .collect();
        end(&mut ended).await;
        for member in numbers.iter().filter_map(|number| self.members.get(number)) {
            // Other nodes may have stopped, so this error must not claim that nothing happened.
            member
                .node
                .check_ports()
                .map_err(|error| anyhow!("{error}"))?;
        }
        self.launch(numbers).await
    }

    async fn wipe(&mut self, node: &str) -> Result<String> {
        let number = self.number(node)?;
        // Without a running member to join, the wiped node would create a new cluster.
        self.any_running(Some(number)).ok_or_else(no_other_node)?;
        let member = self.members.get_mut(&number).context("unknown node")?;
        if let Some(mut process) = member.process.take() {
            process.kill();
        }
        member.node.check_ports()?;
        directory::delete(&member.node.data())?;
        self.launch([number].into()).await
    }

    async fn remove(&mut self, node: &str) -> Result<String> {
        let number = self.number(node)?;
        let member = self.members.get_mut(&number).context("unknown node")?;
        let is_running = matches!(process_state(&mut member.process), ProcessState::Running(_));
        if !is_running {
            self.wait_until_down(node).await?;
        }
        let command: &[&str] = match is_running {
            true => &["cluster", "leave", node, "--wait"],
            false => &["cluster", "remove", node, "--wait", "--yes"],
        };
        self.decommission(number, command).await
    }

    async fn replace(&mut self, node: &str) -> Result<String> {
        let number = self.number(node)?;
        let old = self.members.get(&number).context("unknown node")?;
        let new = self.add_next(old.node.region.clone()).await?;
        let message = self.launch([new].into()).await?;
        let name = format!("n{new}");
        let command = ["cluster", "replace", node, &name, "--wait", "--yes"];
        let gone = self.decommission(number, &command).await?;
        Ok(format!("{message}, {gone}"))
    }

    /// Runs the removal command against another node, then stops this node and deletes its data.
    async fn decommission(&mut self, number: u16, command: &[&str]) -> Result<String> {
        let other = self.any_running(Some(number)).ok_or_else(no_other_node)?;
        let other = self.members.get(&other).context("unknown node")?.node.url();
        admin::run(&other, command).await?;
        let mut member = self.members.remove(&number).context("unknown node")?;
        end(member.process.as_mut_slice()).await;
        self.dir.remove_node(number)?;
        Ok(format!("{} was removed", member.node.name))
    }

    /// Returns a running node other than `except`.
    fn any_running(&mut self, except: Option<u16>) -> Option<u16> {
        let mut members = self.members.iter_mut();
        members.find_map(|(&number, member)| {
            let runs = matches!(process_state(&mut member.process), ProcessState::Running(_));
            (runs && Some(number) != except).then_some(number)
        })
    }

    /// Waits until the cluster has marked a node as down. Before that, `cluster remove` rejects it.
    async fn wait_until_down(&mut self, node: &str) -> Result<()> {
        let begun = Instant::now();
        while begun.elapsed() < DETECTION_TIMEOUT {
            let seen = self.ask().await.map(|(_, seen)| seen).unwrap_or_default();
            let state = seen.iter().find(|seen| seen.name == node);
            let is_down = |seen: &NodeRow| !matches!(&*seen.state, "healthy" | "suspicious");
            if state.is_some_and(is_down) {
                return Ok(());
            }
            tokio::time::sleep(REPORT_TIMEOUT).await;
        }
        Err(anyhow!(
            "timed out waiting for the cluster to mark {node} as down"
        ))
    }

    /// Returns the processes of the named nodes.
    ///
    /// # Errors
    /// [`UsageError`] if one of them is not running.
    fn running(&mut self, nodes: &[String]) -> Result<Vec<&mut Process>, UsageError> {
        for node in nodes {
            let number = self.number(node)?;
            let member = self.members.get_mut(&number);
            let runs = member
                .is_some_and(|member| process_state(&mut member.process) != ProcessState::Exited);
            if !runs {
                return Err(UsageError::new(format!("{node} is not running"))
                    .with_help(format!("`ringwood demo restart {node}` starts it")));
            }
        }
        let members = self.members.values_mut();
        let named = members.filter(|member| nodes.contains(&member.node.name));
        Ok(named.filter_map(|member| member.process.as_mut()).collect())
    }

    fn number(&self, node: &str) -> Result<u16, UsageError> {
        let found = self
            .members
            .iter()
            .find(|(_, member)| member.node.name == node);
        found.map(|(number, _)| *number).ok_or_else(|| {
            let names = self
                .members
                .values()
                .map(|member| member.node.name.as_str());
            let names = names.collect::<Vec<_>>().join(", ");
            UsageError::new(format!("there is no node {node:?}; the nodes are {names}"))
        })
    }

    /// Fetches the node list from the first node that responds, and returns that node's name with
    /// it.
    async fn ask(&mut self) -> Option<(String, Vec<NodeRow>)> {
        for member in self.members.values_mut() {
            if !matches!(process_state(&mut member.process), ProcessState::Running(_)) {
                continue;
            }
            let client = Client::for_server(member.node.url(), REPORT_TIMEOUT).ok()?;
            let asked = tokio::task::spawn_blocking(move || client.admin().nodes().wait().ok());
            if let Ok(Some(NodesReply { mut nodes })) = asked.await {
                // A new node may reuse the name of a removed one, so list removed nodes last.
                nodes.sort_by_key(|seen| seen.state == "removed");
                return Some((member.node.name.clone(), nodes));
            }
        }
        None
    }
}

fn process_state(process: &mut Option<Process>) -> ProcessState {
    let Some(process) = process else {
        return ProcessState::Exited;
    };
    match (process.ended(), process.is_paused()) {
        (Some(_), _) => ProcessState::Exited,
        (None, true) => ProcessState::Paused(process.id()),
        (None, false) => ProcessState::Running(process.id()),
    }
}

fn no_other_node() -> UsageError {
    UsageError::new("no other node is running")
}

/// Stops processes gracefully and concurrently.
async fn end(processes: &mut [Process]) {
    processes.iter_mut().for_each(Process::terminate);
    for process in processes {
        process.stopped().await;
    }
}
