//! The queries of Redis Cluster. Slots only direct clients: no node ever replies with `MOVED`.

use std::fmt::Write;

use crc_fast::CrcAlgorithm::Crc16Xmodem;

use super::{Directory, Listener, long_id};
use crate::command::{Command, Id, quoted};
use crate::resp::{Reply, map};

const SLOTS: usize = 16_384;

/// A range of slots, and its nodes. The first node is the primary, and the others appear as replicas.
struct Range<'a> {
    first: usize,
    last: usize,
    nodes: Vec<&'a Listener>,
}

/// Runs a subcommand of `CLUSTER`. With `spreads`, each listener has an equal share of the slots.
/// Otherwise the primary has them all.
#[must_use]
pub fn answer(command: &Command, directory: &Directory, spreads: bool) -> Reply {
    let ranges = divide(directory, spreads);
    match command.spec().id {
        Id::ClusterHelp => command.spec().help(),
        Id::ClusterLinks => Reply::Array(Vec::new()),
        Id::ClusterMyShardId if !spreads => Reply::bulk(long_id(directory.primary.node)),
        Id::ClusterReplicas | Id::ClusterSlaves => replicas(&command.args()[2], &ranges, directory),
        Id::ClusterKeySlot => Reply::count(slot_of(&command.args()[2])),
        Id::ClusterMyId | Id::ClusterMyShardId => Reply::bulk(long_id(directory.own)),
        Id::ClusterSlots => ranges.iter().map(Range::as_slots).collect(),
        Id::ClusterShards => ranges.iter().map(Range::as_shard).collect(),
        Id::ClusterNodes => Reply::Text(
            ranges
                .iter()
                .map(|range| range.as_lines(directory))
                .collect(),
        ),
        _ => Reply::Text(format!(
            "cluster_state:ok\r\ncluster_slots_assigned:{SLOTS}\r\ncluster_slots_ok:{SLOTS}\r\n\
             cluster_slots_pfail:0\r\ncluster_slots_fail:0\r\ncluster_known_nodes:{}\r\n\
             cluster_size:{}\r\ncluster_current_epoch:{epoch}\r\ncluster_my_epoch:{epoch}\r\n",
            directory.listeners.len(),
            ranges.len(),
            epoch = directory.epoch
        )),
    }
}

fn replicas(id: &[u8], ranges: &[Range<'_>], directory: &Directory) -> Reply {
    let has_id = |one: &Listener| long_id(one.node).as_bytes() == id;
    match ranges.iter().find(|range| has_id(range.nodes[0])) {
        Some(range) => {
            let text = range.as_lines(directory);
            text.lines()
                .skip(1)
                .map(|line| Reply::bulk(line.to_owned()))
                .collect()
        }
        None if directory.listeners.iter().any(has_id) => {
            Reply::error("ERR The specified node is not a master")
        }
        None => Reply::error(format!("ERR Unknown node {}", quoted(id, 128))),
    }
}

fn divide(directory: &Directory, spreads: bool) -> Vec<Range<'_>> {
    let mut nodes = Vec::from_iter(&directory.listeners);
    if !spreads {
        nodes.sort_by_key(|&one| *one != directory.primary);
        return vec![Range {
            first: 0,
            last: SLOTS - 1,
            nodes,
        }];
    }
    let start = |index: usize| index * SLOTS / nodes.len();
    let share = |(index, &node)| Range {
        first: start(index),
        last: start(index + 1) - 1,
        nodes: vec![node],
    };
    nodes.iter().enumerate().map(share).collect()
}

fn slot_of(key: &[u8]) -> u64 {
    let tag = memchr::memchr(b'{', key).and_then(|open| {
        let rest = &key[open + 1..];
        Some(&rest[..memchr::memchr(b'}', rest)?])
    });
    crc_fast::checksum(
        Crc16Xmodem,
        tag.filter(|tag| !tag.is_empty()).unwrap_or(key),
    ) % SLOTS as u64
}

impl Range<'_> {
    fn bounds(&self) -> impl Iterator<Item = Reply> {
        [self.first, self.last].into_iter().map(Reply::count)
    }

    fn as_slots(&self) -> Reply {
        let node = |one: &&Listener| {
            Reply::Array(vec![
                Reply::bulk(one.host.clone()),
                Reply::count(one.port),
                Reply::bulk(long_id(one.node)),
                map([]),
            ])
        };
        self.bounds().chain(self.nodes.iter().map(node)).collect()
    }

    fn as_shard(&self) -> Reply {
        let node = |(index, one): (usize, &&Listener)| {
            map([
                ("id", Reply::bulk(long_id(one.node))),
                ("port", Reply::count(one.port)),
                ("ip", Reply::bulk(one.host.clone())),
                ("endpoint", Reply::bulk(one.host.clone())),
                (
                    "role",
                    Reply::bulk(if index == 0 { "master" } else { "replica" }),
                ),
                ("replication-offset", Reply::Integer(0)),
                ("health", Reply::bulk("online")),
            ])
        };
        map([
            ("slots", self.bounds().collect()),
            ("nodes", self.nodes.iter().enumerate().map(node).collect()),
        ])
    }

    fn as_lines(&self, directory: &Directory) -> String {
        let (mut lines, epoch) = (String::new(), directory.epoch);
        for (
            index,
            Listener {
                node, host, port, ..
            },
        ) in self.nodes.iter().enumerate()
        {
            let (id, own) = (
                long_id(*node),
                if *node == directory.own {
                    "myself,"
                } else {
                    ""
                },
            );
            let (role, slots) = match index {
                0 => (
                    "master -".to_owned(),
                    format!(" {}-{}", self.first, self.last),
                ),
                _ => (
                    format!("slave {}", long_id(self.nodes[0].node)),
                    String::new(),
                ),
            };
            writeln!(
                lines,
                "{id} {host}:{port}@0 {own}{role} 0 0 {epoch} connected{slots}"
            )
            .expect("a string accepts every write");
        }
        lines
    }
}
