//! Injects node and network faults into the ring test's cluster, one at a time.

use std::collections::BTreeMap;
use std::thread;
use std::time::Duration;

use anyhow::Result;
use fastrand::Rng;
use serde_json::{Value, json};

use super::nodes::Nodes;

/// All faults. Each occurs once, in random order, before any repeats.
const FAULTS: [Fault; 10] = [
    Fault::Killed,
    Fault::AllKilled,
    Fault::Held,
    Fault::DiskLost,
    Fault::Halves,
    Fault::HalvesAndKilled,
    Fault::OneWay,
    Fault::Added,
    Fault::Removed,
    Fault::Replaced,
];

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Fault {
    Killed,
    AllKilled,
    /// The process is paused. Its peers get no responses, and it sees a time jump when it resumes.
    Held,
    DiskLost,
    /// Half of the nodes are cut off from the others.
    Halves,
    HalvesAndKilled,
    /// One node's outgoing or incoming messages are dropped.
    OneWay,
    Added,
    /// A node is removed, either while running or after it was killed.
    Removed,
    Replaced,
}

pub(super) struct Faults<'a> {
    nodes: &'a mut Nodes,
    draw: Rng,
    /// The faults that remain in this round.
    left: Vec<Fault>,
    done: BTreeMap<Fault, u64>,
}

impl<'a> Faults<'a> {
    pub(super) fn new(nodes: &'a mut Nodes, draw: Rng) -> Self {
        Self {
            nodes,
            draw,
            left: Vec::new(),
            done: BTreeMap::new(),
        }
    }

    pub(super) fn to_json(&self) -> Value {
        let counts = self.done.iter();
        counts
            .map(|(fault, count)| (format!("{fault:?}"), json!(count)))
            .collect()
    }

    /// Injects the next fault and undoes it, or changes the membership.
    pub(super) fn next(&mut self) -> Result<()> {
        if self.left.is_empty() {
            self.left = FAULTS.into();
        }
        let fault = self.left.swap_remove(self.draw.usize(..self.left.len()));
        let mut names = self.nodes.names().to_vec();
        let node = names.swap_remove(self.draw.usize(..names.len()));
        eprintln!("{fault:?} {node}");
        self.happens(fault, &node, &names)?;
        *self.done.entry(fault).or_default() += 1;
        thread::sleep(Duration::from_millis(self.draw.u64(..3000)));
        Ok(())
    }

    fn happens(&mut self, fault: Fault, node: &str, others: &[String]) -> Result<()> {
        let some = others.len().div_ceil(2);
        let halves = format!(
            "{} | {node},{}",
            others[..some].join(","),
            others[some..].join(",")
        );
        match fault {
            Fault::Killed => self.for_a_while(&["kill", node], &["restart", node]),
            Fault::AllKilled => {
                let all: Vec<&str> = others.iter().map(String::as_str).chain([node]).collect();
                self.nodes.order(&[&["kill"], &all[..]].concat())?;
                self.nodes.order(&[&["restart"], &all[..]].concat())
            }
            Fault::Held => self.for_a_while(&["pause", node], &["resume", node]),
            Fault::Halves => self.for_a_while(&["partition", &halves], &["heal"]),
            Fault::HalvesAndKilled => {
                self.nodes.order(&["partition", &halves])?;
                self.for_a_while(&["kill", node], &["heal"])?;
                self.nodes.order(&["restart", node])
            }
            Fault::OneWay => {
                let others = others.join(",");
                let way = match self.draw.u64(..2) {
                    0 => format!("{node} > {others}"),
                    _ => format!("{others} > {node}"),
                };
                self.for_a_while(&["partition", &way], &["heal"])
            }
            // Data lost on two of three replicas cannot be recovered, so wipe a disk only in a
            // fully healthy cluster.
            Fault::DiskLost => {
                self.nodes.urls().until_whole()?;
                self.nodes.order(&["wipe", node])
            }
            Fault::Added => self.nodes.change(&["add"]),
            Fault::Removed => {
                self.nodes.urls().until_whole()?;
                if self.draw.u64(..2) == 0 {
                    self.nodes.order(&["kill", node])?;
                }
                self.nodes.change(&["remove", node])
            }
            Fault::Replaced => {
                self.nodes.urls().until_whole()?;
                self.nodes.change(&["replace", node])
            }
        }
    }

    fn for_a_while(&mut self, breaks: &[&str], mends: &[&str]) -> Result<()> {
        self.nodes.order(breaks)?;
        // Sometimes outlast both the client timeout and the time after which peers consider a node
        // down.
        let longest = if self.draw.u64(..5) == 0 {
            20_000
        } else {
            5000
        };
        thread::sleep(Duration::from_millis(self.draw.u64(..longest)));
        self.nodes.order(mends)
    }
}
