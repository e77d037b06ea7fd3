//! The queries and the events of Redis Sentinel. Every listener is also a sentinel.

use bytes::Bytes;

use super::{Directory, Listener, long_id};
use crate::command::{Command, Id};
use crate::pubsub::{Message, Realm};
use crate::resp::Reply;

/// The realm of the events. No namespace has its name, so no client can publish in it.
pub const REALM: Realm = Realm {
    namespace: Bytes::new(),
    is_shared: false,
};

/// The channels and patterns to which libraries subscribe on a sentinel.
const TOPICS: [&str; 12] = [
    "+switch-master",
    "switch-master",
    "+sdown",
    "-sdown",
    "[-+]sdown",
    "+odown",
    "-odown",
    "[-+]odown",
    "+sentinel",
    "+slave",
    "+slave-reconf-done",
    "+replica-reconf-done",
];

/// Returns whether `command` subscribes only to the events of Sentinel.
#[must_use]
#[inline]
pub fn is_subscription(command: &Command) -> bool {
    let is_event = |name: &Bytes| TOPICS.iter().any(|topic| name == topic);
    matches!(command.spec().id, Id::Subscribe | Id::PSubscribe)
        && command.args()[1..].iter().all(is_event)
}

/// Returns the events that announce a new primary under `name`. Libraries differ in the one they await.
#[must_use]
pub fn switch_events(name: &str, old: &Listener, new: &Listener) -> [Message; 2] {
    let [old, new] = [old, new].map(|one| format!("{} {}", one.host, one.port));
    let events = [
        ("+sdown", format!("master {name} {old}")),
        ("+switch-master", format!("{name} {old} {new}")),
    ];
    events.map(|(channel, text)| Message {
        realm: REALM,
        is_sharded: false,
        channel: channel.into(),
        payload: text.into(),
    })
}

/// Runs a subcommand of `SENTINEL`. `MASTERS` lists the `names`, and the other queries accept any name.
#[must_use]
pub fn answer(command: &Command, directory: &Directory, names: &[String]) -> Reply {
    let others = directory
        .listeners
        .iter()
        .filter(|one| one.node != directory.own);
    let Listener { host, port, .. } = &directory.primary;
    let counts = [
        ("config-epoch", directory.epoch),
        ("num-slaves", 0),
        ("num-other-sentinels", others.clone().count() as u64),
        ("quorum", 1),
    ];
    let primary = |name: Bytes| describe(name, &directory.primary, "master", &counts);
    match command.spec().id {
        Id::SentinelAddress => Reply::from_iter([host.clone(), port.to_string()].map(Reply::bulk)),
        Id::SentinelMaster => primary(command.args()[2].clone()),
        Id::SentinelMasters => names
            .iter()
            .cloned()
            .map(Bytes::from)
            .map(primary)
            .collect(),
        Id::SentinelSentinels => others
            .map(|one| describe(one.name.clone().into(), one, "sentinel", &[]))
            .collect(),
        _ => Reply::Array(Vec::new()),
    }
}

fn describe(
    name: Bytes,
    listener: &Listener,
    flags: &'static str,
    counts: &[(&'static str, u64)],
) -> Reply {
    let texts = [
        ("name", name),
        ("ip", listener.host.clone().into()),
        ("port", listener.port.to_string().into()),
        ("runid", long_id(listener.node).into()),
        ("flags", flags.into()),
    ];
    let counts = counts
        .iter()
        .map(|&(name, count)| (name, count.to_string().into()));
    let fields = texts.into_iter().chain(counts);
    Reply::Map(
        fields
            .map(|(name, value)| (Reply::bulk(name), Reply::Bulk(value)))
            .collect(),
    )
}
