//! The nodes of a demonstration, the ways to them, and what is done to them.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow};
use ringwood_server::peers::{Between, Cuts};
use serde::Deserialize;
use tokio::task::JoinHandle;

use super::process::{Node, Process};
use super::{NODES_MAX, Order, groups};
use crate::client::Client;
use crate::outcome::UsageError;

/// Where ways in and peers' listeners are, from a node's own port.
const WAYS_IN: u16 = 100;
const PEERS: u16 = 200;
/// How long a node may take to say how the cluster is.
const REPORT_TIME: Duration = Duration::from_millis(400);

/// How long the others may take to notice that a node is down.
const NOTICE_TIME: Duration = Duration::from_secs(30);
/// Settings that have a death noticed within seconds.
const QUICK: &[&str] = &[
    "cluster",
    "settings",
    "--gossip-interval=250ms",
    "--suspicion-threshold=1500ms",
    "--down-threshold=5s",
    "--permanent-failure-threshold=60s",
];

/// One node.
struct Member {
    node: Node,
    process: Option<Process>,
    /// Lets its peers' connections through.
    between: JoinHandle<()>,
}

impl Drop for Member {
    fn drop(&mut self) {
        self.between.abort();
    }
}

/// A demonstration's nodes.
pub(super) struct Cluster {
    base_port: u16,
    dir: PathBuf,
    /// Nobody named the directory: it goes when they all have ended.
    is_temporary: bool,
    members: BTreeMap<u16, Member>,
    cuts: Cuts,
    /// As somebody wrote it.
    partition: Option<String>,
}

/// How a demonstration is.
#[derive(Debug, Default)]
pub(super) struct Report {
    pub(super) dir: PathBuf,
    pub(super) partition: Option<String>,
    pub(super) rows: Vec<Row>,
    /// Whose word the states are.
    pub(super) told_by: Option<String>,
}

/// How one node is.
#[derive(Debug)]
pub(super) struct Row {
    pub(super) name: String,
    pub(super) url: String,
    pub(super) process: Condition,
    /// As another node sees it.
    pub(super) state: Option<String>,
    pub(super) why: Option<String>,
}

/// How a process is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Condition {
    /// Runs, as this process.
    Runs(u32),
    /// Stands still, as this process.
    Paused(u32),
    /// Is none.
    Ended,
}

#[derive(Deserialize)]
struct Nodes {
    nodes: Vec<Seen>,
}

#[derive(Deserialize)]
struct Seen {
    name: String,
    state: String,
    #[serde(default)]
    why: Option<String>,
}

impl Cluster {
    /// Without nodes.
    ///
    /// # Errors
    /// When there is no place for their data.
    pub(super) fn new(base_port: u16, dir: Option<PathBuf>) -> Result<Self> {
        let is_temporary = dir.is_none();
        let dir = dir.unwrap_or_else(|| {
            let name = format!("ringwood-demo-{base_port}-{}", std::process::id());
            std::env::temp_dir().join(name)
        });
        std::fs::create_dir_all(&dir).with_context(|| format!("cannot make {}", dir.display()))?;
        // Nodes are started from elsewhere too.
        let dir = std::path::absolute(dir)?;
        Ok(Self {
            base_port,
            dir,
            is_temporary,
            members: BTreeMap::new(),
            cuts: Cuts::default(),
            partition: None,
        })
    }

    /// Starts so many nodes, and those that the directory has of an earlier time.
    ///
    /// # Errors
    /// When one does not come up.
    pub(super) async fn start(&mut self, nodes: u16) -> Result<()> {
        let earlier = (1..=NODES_MAX).filter(|&number| self.dir_of(number).is_dir());
        let numbers: BTreeSet<u16> = (1..=nodes).chain(earlier).collect();
        for &number in &numbers {
            self.add(number).await?;
        }
        self.launch(numbers).await?;
        let first = self.members.values().next().map(|member| member.node.url());
        let first = first.context("there is one node at least")?;
        // So that what is done to it shows while somebody watches.
        ringwood(&first, QUICK).await?;
        ringwood(&first, &["cluster", "rebalance", "--wait"]).await?;
        Ok(())
    }

    /// Does what it is told, and says what it did.
    ///
    /// # Errors
    /// [`UsageError`] for what does not fit, and nothing was done.
    pub(super) async fn obey(&mut self, order: &Order) -> Result<String> {
        match order {
            Order::Kill { nodes } => {
                self.running(nodes)?.into_iter().for_each(Process::kill);
                Ok(format!("killed {}", nodes.join(", ")))
            }
            Order::Pause { nodes } => {
                let mut paused = self.running(nodes)?.into_iter();
                paused.try_for_each(|process| process.pause(true))?;
                Ok(format!("paused {}", nodes.join(", ")))
            }
            Order::Resume { nodes } => {
                let mut resumed = self.running(nodes)?.into_iter();
                resumed.try_for_each(|process| process.pause(false))?;
                Ok(format!("resumed {}", nodes.join(", ")))
            }
            Order::Restart { nodes } => self.restart(nodes).await,
            Order::Wipe { node } => self.wipe(node).await,
            Order::Partition { groups } => {
                let text = groups.join(" ");
                let names = self.members.values();
                let names = names.map(|member| member.node.name.clone()).collect();
                self.cuts.set(groups::ways(&text, &names)?);
                let said = format!("cut: {text}");
                self.partition = Some(text);
                Ok(said)
            }
            Order::Heal => {
                self.cuts.set([]);
                self.partition = None;
                Ok("all nodes reach each other".to_owned())
            }
            Order::Add => {
                let number = self.add_next().await?;
                self.launch([number].into()).await
            }
            Order::Remove { node } => self.remove(node).await,
            Order::Replace { node } => self.replace(node).await,
        }
    }

    /// How all of it is.
    pub(super) async fn report(&mut self) -> Report {
        let (told_by, seen) = self.ask().await.unzip();
        let seen: Vec<Seen> = seen.unwrap_or_default();
        let rows = self.members.values_mut().map(|member| {
            let seen = seen.iter().find(|seen| seen.name == member.node.name);
            Row {
                name: member.node.name.clone(),
                url: member.node.url(),
                process: condition(&mut member.process),
                state: seen.map(|seen| seen.state.clone()),
                why: seen.and_then(|seen| seen.why.clone()),
            }
        });
        Report {
            rows: rows.collect(),
            dir: self.dir.clone(),
            partition: self.partition.clone(),
            told_by,
        }
    }

    /// Ends all nodes, in order, and takes away what nobody wanted to keep.
    ///
    /// # Errors
    /// When that cannot be removed.
    pub(super) async fn end(mut self) -> Result<()> {
        let mut processes: Vec<Process> = self
            .members
            .values_mut()
            .filter_map(|member| member.process.take())
            .collect();
        end(&mut processes).await;
        if self.is_temporary {
            std::fs::remove_dir_all(&self.dir)
                .with_context(|| format!("cannot remove {}", self.dir.display()))?;
        }
        Ok(())
    }

    fn dir_of(&self, number: u16) -> PathBuf {
        self.dir.join(format!("n{number}"))
    }

    /// A node that is not started yet, and the way in to it.
    async fn add(&mut self, number: u16) -> Result<()> {
        let at = |port| SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        let port = self.base_port + number;
        let node = Node {
            name: format!("n{number}"),
            dir: self.dir_of(number),
            listen: at(port),
            peer_listen: at(port + PEERS),
            way_in: at(port + WAYS_IN),
            join: None,
        };
        let bound = Between::bind(
            node.way_in,
            node.name.as_str(),
            node.peer_listen,
            self.cuts.clone(),
        );
        let between = bound.await.map_err(|error| {
            UsageError::new(format!("cannot listen on {}: {error}", node.way_in))
                .with_help("choose other ports with --base-port")
        })?;
        let member = Member {
            node,
            process: None,
            between: tokio::spawn(between.serve()),
        };
        self.members.insert(number, member);
        Ok(())
    }

    /// As [`Self::add`], under a number that no node has.
    async fn add_next(&mut self) -> Result<u16> {
        let last = self.members.keys().next_back().copied().unwrap_or(0);
        if last == NODES_MAX {
            return Err(UsageError::new(format!("{NODES_MAX} nodes are enough")).into());
        }
        self.add(last + 1).await?;
        Ok(last + 1)
    }

    /// Starts nodes, all at once: those that were members may come up only together. New ones join through any that
    /// runs; where none does, through one that was a member; and where none was, the first one founds the cluster.
    async fn launch(&mut self, numbers: BTreeSet<u16>) -> Result<String> {
        let member = |number: &u16| self.members.get(number);
        let was_member = |number: &&u16| member(number).is_some_and(|one| one.node.data().is_dir());
        let first = numbers.iter().find(was_member).or(numbers.first()).copied();
        let through = self.any_running(None).or(first);
        let through =
            through.and_then(|number| Some((number, self.members.get(&number)?.node.way_in)));
        for number in &numbers {
            let member = self.members.get_mut(number).context("it was added")?;
            let others = through.filter(|(through, _)| through != number);
            member.node.join = others.map(|(_, way_in)| way_in);
            member.process = Some(member.node.start()?);
        }
        let mut said = Vec::new();
        for number in &numbers {
            let member = self.members.get_mut(number).context("it was added")?;
            let process = member.process.as_mut().context("it was started")?;
            process.ready(&member.node).await?;
            said.push(format!(
                "{} runs as process {}",
                member.node.name,
                process.id()
            ));
        }
        Ok(said.join(", "))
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
        self.launch(numbers).await
    }

    async fn wipe(&mut self, node: &str) -> Result<String> {
        let number = self.number(node)?;
        // Alone it would found another cluster.
        self.any_running(Some(number)).ok_or_else(nobody_else)?;
        let member = self.members.get_mut(&number).context("it is known")?;
        if let Some(mut process) = member.process.take() {
            process.kill();
        }
        forget(&member.node.data())?;
        self.launch([number].into()).await
    }

    async fn remove(&mut self, node: &str) -> Result<String> {
        let number = self.number(node)?;
        let member = self.members.get_mut(&number).context("it is known")?;
        let lives = matches!(condition(&mut member.process), Condition::Runs(_));
        if !lives {
            self.known_as_down(node).await?;
        }
        let how = if lives { "leave" } else { "remove" };
        self.let_go(number, &["cluster", how, node, "--wait"]).await
    }

    async fn replace(&mut self, node: &str) -> Result<String> {
        let number = self.number(node)?;
        let new = self.add_next().await?;
        let said = self.launch([new].into()).await?;
        let name = format!("n{new}");
        let command = ["cluster", "replace", node, &name, "--wait"];
        let gone = self.let_go(number, &command).await?;
        Ok(format!("{said}, {gone}"))
    }

    /// Has another node do what takes this one out of the cluster, and ends it.
    async fn let_go(&mut self, number: u16, command: &[&str]) -> Result<String> {
        let other = self.any_running(Some(number)).ok_or_else(nobody_else)?;
        let other = self.members.get(&other).context("it runs")?.node.url();
        ringwood(&other, command).await?;
        let mut member = self.members.remove(&number).context("it is known")?;
        end(member.process.as_mut_slice()).await;
        forget(&member.node.dir)?;
        Ok(format!("{} is gone", member.node.name))
    }

    /// A node that runs, but for one.
    fn any_running(&mut self, but: Option<u16>) -> Option<u16> {
        let mut members = self.members.iter_mut();
        members.find_map(|(&number, member)| {
            let runs = matches!(condition(&mut member.process), Condition::Runs(_));
            (runs && Some(number) != but).then_some(number)
        })
    }

    /// Returns once others know that a node is down: until then it counts as one that lives.
    async fn known_as_down(&mut self, node: &str) -> Result<()> {
        let begun = Instant::now();
        while begun.elapsed() < NOTICE_TIME {
            let seen = self.ask().await.map(|(_, seen)| seen).unwrap_or_default();
            let state = seen.iter().find(|seen| seen.name == node);
            let is_down = |seen: &Seen| !matches!(&*seen.state, "healthy" | "suspicious");
            if state.is_some_and(is_down) {
                return Ok(());
            }
            tokio::time::sleep(REPORT_TIME).await;
        }
        Err(anyhow!("the other nodes do not notice that {node} is down"))
    }

    /// The processes of these nodes.
    ///
    /// # Errors
    /// [`UsageError`] when not all of them run.
    fn running(&mut self, nodes: &[String]) -> Result<Vec<&mut Process>, UsageError> {
        for node in nodes {
            let number = self.number(node)?;
            let member = self.members.get_mut(&number);
            let runs =
                member.is_some_and(|member| condition(&mut member.process) != Condition::Ended);
            if !runs {
                return Err(UsageError::new(format!("{node} does not run"))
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
            UsageError::new(format!("there is no node {node:?}, but {names}"))
        })
    }

    /// The first that answers says how it sees all.
    async fn ask(&mut self) -> Option<(String, Vec<Seen>)> {
        for member in self.members.values_mut() {
            if !matches!(condition(&mut member.process), Condition::Runs(_)) {
                continue;
            }
            let client = Client::of(member.node.url()).within(REPORT_TIME);
            let asked = tokio::task::spawn_blocking(move || {
                client.get_json::<Nodes>("/v1/cluster/nodes").ok()
            });
            if let Ok(Some(Nodes { mut nodes })) = asked.await {
                // One that was removed may have left its name to another.
                nodes.sort_by_key(|seen| seen.state == "removed");
                return Some((member.node.name.clone(), nodes));
            }
        }
        None
    }
}

fn condition(process: &mut Option<Process>) -> Condition {
    let Some(process) = process else {
        return Condition::Ended;
    };
    match (process.ended(), process.is_paused()) {
        (Some(_), _) => Condition::Ended,
        (None, true) => Condition::Paused(process.id()),
        (None, false) => Condition::Runs(process.id()),
    }
}

fn nobody_else() -> UsageError {
    UsageError::new("no other node runs")
}

/// Ends processes, all at once and in order.
async fn end(processes: &mut [Process]) {
    processes.iter_mut().for_each(Process::tell_to_stop);
    for process in processes {
        process.stopped().await;
    }
}

/// What a node had is of no more use.
fn forget(dir: &Path) -> Result<()> {
    std::fs::remove_dir_all(dir).with_context(|| format!("cannot remove {}", dir.display()))
}

/// A command, as anybody may type it.
async fn ringwood(url: &str, arguments: &[&str]) -> Result<()> {
    let mut command = std::process::Command::new(std::env::current_exe()?);
    command
        .args(["--url", url])
        .args(arguments)
        .stdin(Stdio::null());
    let output = tokio::task::spawn_blocking(move || command.output()).await??;
    if output.status.success() {
        return Ok(());
    }
    let said = String::from_utf8_lossy(&output.stderr).trim().to_owned();
    Err(anyhow!(said).context(format!("`ringwood {}` failed", arguments.join(" "))))
}
