//! The codes and the messages with which the role of a namespace refuses a request.

use ringwood_api::error::Code;
use ringwood_api::json::{Feeder, Following};
use ringwood_node::RoleRefusal;

pub(super) const fn code_of(refusal: &RoleRefusal) -> Code {
    match refusal {
        RoleRefusal::Standby {
            is_loading: true, ..
        } => Code::NamespaceLoading,
        RoleRefusal::Standby { .. } => Code::NamespaceIsStandby,
        RoleRefusal::Stopped | RoleRefusal::Changed => Code::WritesStopped,
        RoleRefusal::TermEnded => Code::TermEnded,
        RoleRefusal::TermUnknown => Code::Unavailable,
    }
}

/// Returns the message for the standby `name`. `source` is the description in its role.
pub(super) fn describe_standby(name: &str, source: &str, is_loading: bool) -> String {
    let following: Following = serde_json::from_str(source).unwrap_or_default();
    let place = following.urls.join(",");
    let source = match following.namespace {
        Some(namespace) if place.is_empty() => format!("namespace {namespace:?}"),
        Some(namespace) => format!("namespace {namespace:?} at {place}"),
        None => place,
    };
    let command = match following.feeder {
        Feeder::Mirror => "ringwood mirror",
        Feeder::ModeChange => "ringwood namespace set --mode",
        Feeder::RedisImport => "ringwood import redis",
        Feeder::EtcdImport => "ringwood import etcd",
    };
    match is_loading {
        true => format!(
            "namespace {name:?} has only a part of its first copy of {source}; wait for `{command}`, or run it \
             again if it has ended"
        ),
        false => format!(
            "namespace {name:?} is a standby of {source}, and accepts only the writes of `{command}`; write to \
             the source, or run `ringwood namespace promote {name}`"
        ),
    }
}
