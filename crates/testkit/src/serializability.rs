//! The checker of strict serializability.
//!
//! Deciding serializability is NP-complete in general, but easy if the order of each key's versions
//! is known. The workload reveals that order: version n of a list has n elements, and version n of
//! a counter has the value n. The checker builds a graph of the committed transactions, with an
//! edge from A to B if A must precede B:
//!
//! - A wrote a version that B read or overwrote.
//! - A read a version that B overwrote.
//! - A ended before B began.
//!
//! The history is strictly serializable exactly if the graph has no cycle. This is the method of
//! Kingsbury and Alvaro's Elle.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;

/// A point in time, in any unit.
type Moment = u64;

/// A committed transaction, or a single read.
#[derive(Clone)]
pub struct Transaction<K> {
    /// The number of the request.
    pub id: u32,
    /// When the client sent the request.
    pub began: Moment,
    /// When the client received the response. `None` if the outcome was unknown to the client.
    pub ended: Option<Moment>,
    /// The versions that it read and wrote.
    pub accesses: Vec<Access<K>>,
}

impl<K: fmt::Debug> fmt::Debug for Transaction<K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            id,
            began,
            ended,
            accesses,
        } = self;
        write!(f, "T{id} from {began} to {ended:?}: {accesses:?}")
    }
}

/// What a transaction did with one key. Version 0 is the state before the first write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access<K> {
    /// It read this version, or a condition on this version held.
    Read(K, u64),
    /// A condition on this version failed, so it observed some later version.
    Missed(K, u64),
    /// It created this version.
    Wrote(K, u64),
}

/// Checks that `transactions` are strictly serializable. `latest` has the last version of each key.
///
/// # Errors
/// Describes a cycle, a version with two writers, or an access to a version that does not exist.
pub fn check<K: Copy + Ord + fmt::Debug>(
    transactions: &[Transaction<K>],
    latest: &BTreeMap<K, u64>,
) -> Result<(), String> {
    let mut graph = Graph {
        successors: vec![Vec::new(); transactions.len()],
    };
    let writers = graph.add_writes(transactions, latest)?;
    graph.add_reads(transactions, &writers)?;
    graph.add_real_time(transactions);
    let Some(cycle) = graph.find_cycle() else {
        return Ok(());
    };
    let members = cycle.into_iter().filter_map(|node| transactions.get(node));
    let members: Vec<_> = members.collect();
    Err(format!(
        "each must precede the next, in a cycle: {members:?}"
    ))
}

/// The node that wrote each version.
type Writers<K> = BTreeMap<(K, u64), usize>;

/// A dependency graph. Its first nodes are the transactions. The others stand for points in time,
/// and for unknown writers.
struct Graph {
    successors: Vec<Vec<usize>>,
}

impl Graph {
    /// Orders the writers of each key. A version without a known writer, such as an expiry or an
    /// increment whose response was lost, gets a node of its own.
    fn add_writes<K: Copy + Ord + fmt::Debug>(
        &mut self,
        transactions: &[Transaction<K>],
        latest: &BTreeMap<K, u64>,
    ) -> Result<Writers<K>, String> {
        let mut writers = Writers::new();
        for (node, transaction, access) in accesses(transactions) {
            let Access::Wrote(key, version) = access else {
                continue;
            };
            if latest.get(&key).is_none_or(|&latest| latest < version) {
                return Err(format!("the write of {key:?} is lost: {transaction:?}"));
            }
            if let Some(other) = writers.insert((key, version), node) {
                let other = &transactions[other];
                return Err(format!(
                    "{transaction:?} and {other:?} wrote the same version"
                ));
            }
        }
        for (&key, &latest) in latest {
            let mut previous = None;
            for version in 1..=latest {
                let writer = writers.entry((key, version));
                let writer = *writer.or_insert_with(|| self.add_node());
                if let Some(previous) = previous.replace(writer) {
                    self.add_edge(previous, writer);
                }
            }
        }
        Ok(writers)
    }

    /// Places each read after the writer of its version, and before the next writer.
    fn add_reads<K: Copy + Ord + fmt::Debug>(
        &mut self,
        transactions: &[Transaction<K>],
        writers: &Writers<K>,
    ) -> Result<(), String> {
        for (node, transaction, access) in accesses(transactions) {
            let (key, seen) = match access {
                Access::Read(key, version) => {
                    if let Some(&next) = writers.get(&(key, version + 1)) {
                        self.add_edge(node, next);
                    }
                    (key, version)
                }
                Access::Missed(key, version) => (key, version + 1),
                Access::Wrote(..) => continue,
            };
            match writers.get(&(key, seen)) {
                Some(&writer) => self.add_edge(writer, node),
                None if seen == 0 => {}
                None => return Err(format!("{key:?} never had version {seen}: {transaction:?}")),
            }
        }
        Ok(())
    }

    /// Adds real-time order through a chain with one node for each response, so that the number of
    /// edges stays linear.
    fn add_real_time<K>(&mut self, transactions: &[Transaction<K>]) {
        let ends = transactions.iter().enumerate();
        let ends = ends.filter_map(|(node, transaction)| Some((transaction.ended?, node)));
        let mut ends: Vec<(Moment, usize)> = ends.collect();
        ends.sort_unstable();
        let first = self.successors.len();
        for &(_, node) in &ends {
            let moment = self.add_node();
            self.add_edge(node, moment);
            if moment > first {
                self.add_edge(moment - 1, moment);
            }
        }
        for (node, transaction) in transactions.iter().enumerate() {
            let earlier = ends.partition_point(|&(ended, _)| ended < transaction.began);
            if earlier > 0 {
                self.add_edge(first + earlier - 1, node);
            }
        }
    }

    fn add_node(&mut self) -> usize {
        self.successors.push(Vec::new());
        self.successors.len() - 1
    }

    fn add_edge(&mut self, from: usize, to: usize) {
        if from != to {
            self.successors[from].push(to);
        }
    }

    /// Sorts the graph topologically. If nodes remain, returns the shortest cycle through the first
    /// of them that is on a cycle.
    fn find_cycle(&self) -> Option<Vec<usize>> {
        let mut predecessors = vec![0_usize; self.successors.len()];
        for &node in self.successors.iter().flatten() {
            predecessors[node] += 1;
        }
        let nodes = 0..self.successors.len();
        let mut ready: Vec<_> = nodes
            .clone()
            .filter(|&node| predecessors[node] == 0)
            .collect();
        while let Some(node) = ready.pop() {
            for &next in &self.successors[node] {
                predecessors[next] -= 1;
                if predecessors[next] == 0 {
                    ready.push(next);
                }
            }
        }
        let mut remaining = nodes.filter(|&node| predecessors[node] > 0);
        remaining.find_map(|node| self.shortest_cycle(node))
    }

    fn shortest_cycle(&self, start: usize) -> Option<Vec<usize>> {
        let mut parents = vec![None; self.successors.len()];
        let mut queue = VecDeque::from([start]);
        while parents[start].is_none() {
            let node = queue.pop_front()?;
            for &next in &self.successors[node] {
                if parents[next].is_none() {
                    parents[next] = Some(node);
                    queue.push_back(next);
                }
            }
        }
        let parent = |&node: &usize| parents[node].filter(|_| node != start);
        let mut cycle: Vec<_> = std::iter::successors(parents[start], parent).collect();
        cycle.reverse();
        Some(cycle)
    }
}

/// Returns every access, with its transaction and that transaction's node.
fn accesses<K: Copy>(
    transactions: &[Transaction<K>],
) -> impl Iterator<Item = (usize, &Transaction<K>, Access<K>)> {
    transactions
        .iter()
        .enumerate()
        .flat_map(|(node, transaction)| {
            let accesses = transaction.accesses.iter();
            accesses.map(move |&access| (node, transaction, access))
        })
}
