//! Multi-value keys (siblings, counters and sets) checked against a model.
//!
//! One replica is always behind: messages are lost or late, disks crash, tombstones are purged and
//! a replica is replaced. Every quorum read must return exactly the model's result.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use ringwood_env::faulty::CrashMode;
use ringwood_env::{Random, SeededRandom};
use ringwood_node::{
    ConflictPolicy, Consistency, Execution, KeyReply, NodeError, PeerRequest, Put, Reply, Request,
    Scan, reset_clock,
};
use ringwood_protocol::Time;
use ringwood_protocol::quorum::Level;
use ringwood_types::PartitionId;

use crate::builders::{delete_request, get_request, increment_request, policy_with, put_request};
use crate::replicated::{Call, Cluster};
use crate::world::{START, World, key_reply, put};

const KEYS: usize = 3;

struct Trial {
    cluster: Cluster,
    random: SeededRandom,
    /// The nodes that are currently replicas.
    replicas: [usize; 3],
    /// The undelivered requests, with their recipients.
    late: Vec<(usize, PeerRequest)>,
}

impl Trial {
    fn new(seed: u64, conflicts: ConflictPolicy) -> Self {
        let cluster = Cluster::replicas(3, 1);
        cluster.create("all", conflicts);
        Self {
            cluster,
            random: SeededRandom::new(seed),
            replicas: [0, 1, 2],
            late: Vec::new(),
        }
    }

    fn below(&self, n: usize) -> usize {
        usize::try_from(self.random.next_u64() % n as u64).unwrap()
    }

    /// Runs a request at a random node while one replica receives its messages late or never.
    fn ask(&mut self, request: impl FnOnce(&World) -> Request) -> Result<Reply, NodeError> {
        let at = self.below(self.cluster.nodes.len());
        let deaf = self.replicas[self.below(3)];
        let world = &self.cluster.nodes[at];
        let consistency = Consistency::default();
        let mut call = match Call::start(world.node(), consistency, request(world), Time::ZERO, 9) {
            Ok(call) => call,
            Err(local) => match *local {
                Execution::Reply(reply) => return reply,
                other => panic!("{other:?}"),
            },
        };
        call.cut_off(&self.cluster, &[deaf]);
        loop {
            while let Some(sent) = call.next_request() {
                let (_, request) = &sent.message;
                if call.network.loses(&sent) && !request.is_mint() && self.below(2) == 0 {
                    self.late.push((deaf, request.clone()));
                }
                call.deliver(&self.cluster, sent);
            }
            if let Some(outcome) = call.outcome {
                return outcome;
            }
            let deadline = call.coordinator.next_deadline().unwrap();
            call.coordinator.wake(deadline);
        }
    }

    fn key_reply(&mut self, request: impl FnOnce(&World) -> Request) -> KeyReply {
        key_reply(self.ask(request)).unwrap()
    }

    /// Injects faults and runs background work between two requests.
    fn pass(&mut self) {
        match self.below(12) {
            0..=4 if !self.late.is_empty() => {
                let (to, request) = self.late.swap_remove(self.below(self.late.len()));
                self.cluster.answer(to, request);
            }
            5 => {
                let at = self.replicas[self.below(3)];
                let mode = CrashMode::ALL[self.below(3)];
                self.cluster.crash(at, mode);
            }
            6 | 7 => self.repair(self.replicas[self.below(3)]),
            8 | 9 => {
                // Run twice, because deleted counters are purged only in the second round.
                (0..3).for_each(|at| self.repair(self.replicas[at]));
                for partition in self.cluster.partitions() {
                    for at in self.replicas {
                        self.cluster.purge(at, partition);
                    }
                }
            }
            _ => {}
        }
    }

    fn repair(&self, at: usize) {
        for partition in self.cluster.partitions() {
            self.cluster.repair(at, partition);
        }
    }

    /// Replaces a replica with another node. Versions that only the old replica held are lost.
    fn replace(&mut self) {
        for partition in self.cluster.partitions() {
            self.cluster.begin_join(partition, &[0, 1, 3]);
            self.cluster.tell_all();
            let (done, _) = self.cluster.stream(3, partition);
            self.cluster.end_join(partition, done);
        }
        self.replicas = [0, 1, 3];
        self.late.clear();
    }

    /// Repairs and purges until all replicas are equal and hold no deleted data.
    fn settle(&mut self) {
        for _ in 0..2 {
            (0..3).for_each(|at| self.repair(self.replicas[at]));
        }
        for _ in 0..2 {
            for partition in self.cluster.partitions() {
                for at in self.replicas {
                    self.cluster.purge(at, partition);
                }
            }
        }
        let [first, others @ ..] = self.replicas;
        for other in others {
            assert!(self.cluster.content(first) == self.cluster.content(other));
        }
    }
}

/// A client's read of a key: the context token and the writes that it covers.
#[derive(Clone, Default)]
struct Known {
    context: Option<String>,
    writes: BTreeSet<usize>,
}

/// A put or a delete, with the writes that its client had read.
struct Written {
    key: usize,
    value: Option<String>,
    read: BTreeSet<usize>,
}

struct Model(Vec<Written>);

impl Model {
    /// Returns the writes of a key that no later write has superseded.
    fn stands(&self, key: usize) -> BTreeSet<usize> {
        let of_key = |&(_, one): &(usize, &Written)| one.key == key;
        let writes = || self.0.iter().enumerate().filter(of_key);
        let is_read = |at: usize| writes().any(|(_, one)| one.read.contains(&at));
        writes()
            .map(|(at, _)| at)
            .filter(|&at| !is_read(at))
            .collect()
    }

    /// Returns the writes covered by the context of a read of this key.
    fn known(&self, key: usize) -> BTreeSet<usize> {
        let stands = self.stands(key);
        let read = stands.iter().flat_map(|&at| &self.0[at].read).copied();
        read.chain(stands.iter().copied()).collect()
    }

    fn values(&self, key: usize) -> BTreeSet<String> {
        let stands = self.stands(key).into_iter();
        stands.filter_map(|at| self.0[at].value.clone()).collect()
    }
}

fn key(n: usize) -> Bytes {
    Bytes::from(format!("key {n}"))
}

/// Returns the values and the context of a read.
fn found(reply: KeyReply) -> (BTreeSet<String>, Option<String>) {
    let entries = match reply {
        KeyReply::Entry(entry) => vec![entry],
        KeyReply::Siblings(entries) => entries,
        KeyReply::Missing { context, .. } => {
            return (BTreeSet::new(), context.map(|one| one.as_str().to_owned()));
        }
        other => panic!("{other:?}"),
    };
    let text = |value: &[u8]| String::from_utf8(value.to_vec()).unwrap();
    let context = entries[0].context().as_str().to_owned();
    let values = entries.iter().map(|entry| text(entry.value()));
    (values.collect(), Some(context))
}

fn siblings(seed: u64) {
    let mut trial = Trial::new(seed, ConflictPolicy::Siblings);
    let mut model = Model(Vec::new());
    let mut clients = vec![[const { None::<Known> }; KEYS]; 4];
    for step in 0..120 {
        if step == 80 {
            trial.replace();
        }
        trial.pass();
        let (who, at) = (trial.below(clients.len()), trial.below(KEYS));
        let known = clients[who][at].clone().filter(|_| trial.below(4) > 0);
        let known = known.unwrap_or_default();
        let what = trial.below(10);
        if what < 4 {
            let reply = trial.key_reply(|world| get_request(world.namespace("all"), key(at)));
            let (values, context) = found(reply);
            assert_eq!(values, model.values(at), "seed {seed}, step {step}");
            let writes = model.known(at);
            clients[who][at] = Some(Known { context, writes });
            continue;
        }
        let is_delete = what == 9;
        let value = format!("{step}");
        let reply = trial.key_reply(|world| match is_delete {
            true => delete_request(world.namespace("all"), key(at), known.context.clone()),
            false => put_request(
                world.namespace("all"),
                Put {
                    context: known.context.clone(),
                    ..put(key(at), &value)
                },
            ),
        });
        let read = match is_delete && known.context.is_none() {
            true => model.known(at),
            false => known.writes,
        };
        let mut writes = read.clone();
        writes.insert(model.0.len());
        model.0.push(Written {
            key: at,
            value: (!is_delete).then_some(value),
            read,
        });
        let (KeyReply::Stored { context, .. } | KeyReply::Deleted { context, .. }) = reply else {
            panic!("{reply:?}")
        };
        let context = Some(context.as_str().to_owned());
        clients[who][at] = Some(Known { context, writes });
    }
    trial.settle();
}

#[test]
#[ignore = "slow"]
fn siblings_are_exactly_the_versions_not_superseded() {
    (0..60).for_each(siblings);
}

fn counters(seed: u64) {
    let mut trial = Trial::new(seed, ConflictPolicy::PnCounter);
    let mut model = BTreeMap::new();
    for step in 0..120 {
        if step == 80 {
            trial.replace();
        }
        trial.pass();
        let at = trial.below(KEYS);
        let by = i64::try_from(trial.below(9)).unwrap() - 3;
        match trial.below(10) {
            0..=4 => {
                let reply = trial.key_reply(|world| {
                    increment_request(world.namespace("all"), key(at), by, None)
                });
                *model.entry(at).or_insert(0) += by;
                assert_eq!(
                    found(reply).0,
                    [model[&at].to_string()].into(),
                    "seed {seed}, step {step}"
                );
            }
            5 => {
                trial.key_reply(|world| delete_request(world.namespace("all"), key(at), None));
                model.remove(&at);
            }
            6 => {
                trial.key_reply(|world| {
                    put_request(world.namespace("all"), put(key(at), by.to_string()))
                });
                model.insert(at, by);
            }
            _ => {
                let reply = trial.key_reply(|world| get_request(world.namespace("all"), key(at)));
                let expected = model.get(&at).map(ToString::to_string);
                assert_eq!(
                    found(reply).0,
                    expected.into_iter().collect(),
                    "seed {seed}, step {step}"
                );
            }
        }
    }
    trial.settle();
}

#[test]
#[ignore = "slow"]
fn counters_are_exact_despite_lost_and_duplicated_messages() {
    (0..60).for_each(counters);
}

fn sets(seed: u64) {
    let mut trial = Trial::new(seed, ConflictPolicy::OrSet);
    // The time of each present element's last addition, and the time of a client's read.
    let mut model = BTreeMap::<usize, usize>::new();
    let mut read = None::<(String, usize)>;
    for step in 0..120 {
        if step == 80 {
            trial.replace();
        }
        trial.pass();
        let at = trial.below(KEYS);
        let element = Bytes::from(format!("set\0{at}"));
        match trial.below(10) {
            0..=3 => {
                trial.key_reply(|world| put_request(world.namespace("all"), put(element, "")));
                model.insert(at, step);
            }
            4 | 5 => {
                let seen = read.clone().filter(|_| trial.below(3) > 0);
                let context = seen.as_ref().map(|(context, _)| context.clone());
                trial.key_reply(|world| delete_request(world.namespace("all"), element, context));
                let is_newer = |added: &usize| seen.is_some_and(|(_, seen)| *added > seen);
                if !model.get(&at).is_some_and(is_newer) {
                    model.remove(&at);
                }
            }
            _ => {
                let reply = trial.ask(|world| Request::Scan {
                    namespace: world.namespace("all"),
                    scan: Scan {
                        prefix: Some(Bytes::from_static(b"set\0")),
                        limit: 100,
                        ..Scan::default()
                    },
                });
                let Reply::Page(page) = reply.unwrap() else {
                    panic!("not a page")
                };
                let keys: Vec<_> = page.entries.iter().map(|entry| entry.key.clone()).collect();
                let expected: Vec<_> = model
                    .keys()
                    .map(|at| Bytes::from(format!("set\0{at}")))
                    .collect();
                assert_eq!(keys, expected, "seed {seed}, step {step}");
                if let Some(context) = page.context {
                    read = Some((context.as_str().to_owned(), step));
                }
            }
        }
    }
    trial.settle();
}

#[test]
#[ignore = "slow"]
fn set_removal_keeps_concurrently_added_elements() {
    (0..60).for_each(sets);
}

/// Runs the same requests on a standalone node.
#[test]
fn standalone_node_handles_multi_value_keys_like_a_cluster() {
    let mut world = World::new();
    let of = |conflicts| policy_with(conflicts);
    world.create("siblings", of(ConflictPolicy::Siblings));
    world.create("counters", of(ConflictPolicy::PnCounter));
    let values = |world: &World| {
        let reply = world.ask(get_request(world.namespace("siblings"), key(0)));
        match reply.unwrap() {
            Reply::Key(reply) => found(reply),
            other => panic!("{other:?}"),
        }
    };
    world.set("siblings", key(0), "a");
    world.set("siblings", key(0), "b");
    world.restart();
    let (both, context) = values(&world);
    assert_eq!(both, ["a".to_owned(), "b".to_owned()].into());
    let resolved = Put {
        context,
        ..put(key(0), "c")
    };
    world.put("siblings", resolved).unwrap();
    assert_eq!(values(&world).0, ["c".to_owned()].into());
    world.delete("siblings", key(0));
    let partition = PartitionId::new(0);
    assert!(values(&world).0.is_empty() && partition.index() == 0);
    for by in [5, -2] {
        let counted = world.ask(increment_request(
            world.namespace("counters"),
            key(0),
            by,
            None,
        ));
        assert!(counted.is_ok());
    }
    assert_eq!(world.get("counters", key(0)).unwrap(), b"3");
    assert_eq!(
        crate::replicated::content(&world).len(),
        1,
        "a lone node keeps no tombstone"
    );
}

#[test]
fn sibling_count_is_limited() {
    let world = World::new();
    let policy = policy_with(ConflictPolicy::Siblings);
    world.create("all", policy);
    for n in 0..256 {
        world.set("all", key(0), n.to_string());
    }
    let refused = world.put("all", put(key(0), "one more"));
    assert!(
        matches!(refused, Err(NodeError::TooManySiblings)),
        "{refused:?}"
    );
    assert_eq!(world.node().statistics().siblings_refused, 1);
    assert_eq!(world.node().statistics().siblings_crowded, 256 - 64);
    let read = world.ask(get_request(world.namespace("all"), key(0)));
    let Ok(Reply::Key(reply)) = read else {
        panic!("{read:?}")
    };
    let (values, context) = found(reply);
    assert_eq!(values.len(), 256);
    let resolved = Put {
        context,
        ..put(key(0), "all in one")
    };
    world.put("all", resolved).unwrap();
    assert_eq!(world.get("all", key(0)).unwrap(), b"all in one");
}

/// Each write reaches a single replica. Anti-entropy later merges all of them.
#[test]
fn writes_on_partitioned_nodes_all_survive() {
    let mut trial = Trial::new(1, ConflictPolicy::Siblings);
    let one = Consistency {
        read: Level::One,
        write: Level::One,
        ..Consistency::default()
    };
    for at in 0..3 {
        let world = &trial.cluster.nodes[at];
        let request = put_request(world.namespace("all"), put(key(0), at.to_string()));
        let others = Vec::from_iter((0..4).filter(|&other| other != at));
        let call = trial.cluster.call(at, &others, one, request);
        call.finish(&trial.cluster).unwrap();
    }
    (0..3).for_each(|at| trial.repair(at));
    let reply = trial.key_reply(|world| get_request(world.namespace("all"), key(0)));
    let expected = (0..3).map(|at: usize| at.to_string());
    assert_eq!(found(reply).0, expected.collect());
}

/// Otherwise a replica with the tombstone would mint above it, and a replica that had purged it
/// would reject that timestamp.
#[test]
fn ahead_2_future_tombstone_is_not_purged_before_its_timestamp() {
    let mut trial = Trial::new(0, ConflictPolicy::Siblings);
    trial.cluster.nodes.iter().for_each(|node| node.pass(600));
    trial.key_reply(|world| {
        delete_request(world.node().namespace("all").unwrap(), "key".into(), None)
    });
    for world in &mut trial.cluster.nodes {
        world.stop();
        world.clock.set_wall(START);
        reset_clock(&world.config.engine).unwrap();
        world.start();
    }
    trial.cluster.tell_all();
    trial.settle();
    assert_eq!(trial.cluster.content(0).len(), 1);
    trial.cluster.nodes.iter().for_each(|node| node.pass(601));
    trial.settle();
    assert_eq!(trial.cluster.content(0).len(), 0);
}
