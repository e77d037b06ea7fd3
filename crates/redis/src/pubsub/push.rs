//! The encoding of messages, confirmations and invalidations: push frames in RESP3, and arrays in RESP2.

use bytes::Bytes;

use super::topic::{Family, Message, Topic};
use crate::command::Spec;
use crate::resp::{Protocol, Reply};

/// The channel on which a RESP2 client receives invalidations.
pub const INVALIDATION_CHANNEL: &str = "__redis__:invalidate";

/// Returns the first byte of a push frame. The rest of a message is the same in both versions.
#[must_use]
pub const fn push_marker(protocol: Protocol) -> Bytes {
    Bytes::from_static(match protocol {
        Protocol::Resp2 => b"*",
        Protocol::Resp3 => b">",
    })
}

/// Encodes `message` for the subscribers of `topic`, without the [marker](push_marker).
#[must_use]
pub fn encode_delivery(topic: &Topic, message: &Message) -> Vec<u8> {
    let mut out =
        Vec::with_capacity(56 + topic.name.len() + message.channel.len() + message.payload.len());
    match topic.family {
        Family::Channel => out.extend_from_slice(b"3\r\n$7\r\nmessage\r\n"),
        Family::Sharded => out.extend_from_slice(b"3\r\n$8\r\nsmessage\r\n"),
        Family::Pattern => {
            out.extend_from_slice(b"4\r\n$8\r\npmessage\r\n");
            Reply::encode_bulk(&topic.name, &mut out);
        }
    }
    Reply::encode_bulk(&message.channel, &mut out);
    Reply::encode_bulk(&message.payload, &mut out);
    out
}

/// Appends the confirmation of one name of a command such as `SUBSCRIBE`. `counts` has the number of
/// the client's subscriptions in each [`Family`].
pub fn encode_confirmation(
    spec: &Spec,
    name: Option<&Bytes>,
    counts: [usize; 3],
    protocol: Protocol,
    out: &mut Vec<u8>,
) {
    let [channels, sharded, patterns] = counts;
    let count = match Family::of(spec.id) {
        Family::Sharded => sharded,
        _ => channels + patterns,
    };
    let start = out.len();
    Reply::Array(vec![
        Reply::bulk(spec.name),
        name.cloned().into(),
        Reply::count(count),
    ])
    .encode(protocol, out);
    out[start] = push_marker(protocol)[0];
}

/// Appends the invalidation of a tracked `key`, or of all keys.
pub fn encode_invalidation(key: Option<&[u8]>, protocol: Protocol, out: &mut Vec<u8>) {
    out.extend_from_slice(match protocol {
        Protocol::Resp2 => b"*3\r\n$7\r\nmessage\r\n$20\r\n__redis__:invalidate\r\n".as_slice(),
        Protocol::Resp3 => b">2\r\n$10\r\ninvalidate\r\n",
    });
    match key {
        Some(key) => {
            out.extend_from_slice(b"*1\r\n");
            Reply::encode_bulk(key, out);
        }
        None => Reply::Null.encode(protocol, out),
    }
}

/// Appends the RESP3 notice that the connection `id`, which received a client's invalidations, has closed.
pub fn encode_broken_redirect(id: u64, out: &mut Vec<u8>) {
    out.extend_from_slice(b">2\r\n$21\r\ntracking-redir-broken\r\n");
    Reply::count(id).encode(Protocol::Resp3, out);
}
