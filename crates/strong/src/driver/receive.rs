//! Handles the frames of other nodes.

use std::time::Duration;

use ringwood_lsm::Durability;
use ringwood_protocol::topology::GroupId;
use ringwood_types::NodeId;
use ringwood_wire::Kind;

use super::Driver;
use crate::commit;
use crate::group::{self, Group};
use crate::injected_bugs::{Plant, is_planted};
use crate::message::{self, Content, Envelope, Header, Item, RequestHead};
use crate::model::Error;
use crate::shard::ShardRequest;

impl Driver {
    pub(super) fn receive(&mut self, sender: NodeId, kind: Kind, payload: &[u8]) {
        if self.routes.groups().is_none() || sender == self.me {
            return;
        }
        // Bulk frames have their own connection, which may work while the other one does not.
        if kind == Kind::Strong {
            self.detours.on_direct(sender);
        }
        let Some((envelope, frame)) = Envelope::open(payload) else {
            return self.receive_frame(sender, kind, payload, false);
        };
        if envelope.to == self.me && envelope.from != self.me {
            self.detours.on_envelope(sender, envelope);
            if envelope.content == Content::Frame {
                self.receive_frame(envelope.from, kind, frame, true);
            }
        }
    }

    fn receive_frame(&mut self, from: NodeId, kind: Kind, payload: &[u8], is_relayed: bool) {
        let Some((header, items)) = message::decode(kind, payload) else {
            return tracing::warn!(%from, %kind, "dropping a malformed frame of strong namespaces");
        };
        if is_relayed && header.is_some_and(|header| header.wants_heartbeats) {
            self.detours.expect(from);
        }
        let is_in_session = header.is_some_and(|header| self.receive_header(from, &header));
        for item in items {
            match item {
                Item::Group { group, message } => {
                    (self.hosted).with(group, |one, now, out| one.receive(now, from, message, out));
                }
                Item::Commit {
                    group,
                    may_relay,
                    message,
                } => self.receive_commit(from, group, may_relay, message),
                Item::Relay {
                    group,
                    message,
                    entries,
                } if message.sender() == from => self.relay(group, message, entries),
                Item::Relay { .. } => {}
                Item::Relayed { group, message } => self.receive_relayed(group, message),
                Item::Leader { group, leader } => self.routes.set_hint(group, leader),
                Item::WriteLatency { millis } => {
                    (self.latencies).on_report(self.now, from, Duration::from_millis(millis));
                }
                // INVARIANT link-1
                _ if !is_in_session => {}
                Item::Request { head, request } => self.receive_request(from, head, request),
                Item::Response { id, result } => {
                    if let Some(group) = self.calls.on_response(self.now, (id, from), result) {
                        self.routes.set_hint(group, Some(from));
                    }
                }
                Item::Cancel { id } => {
                    if let Some(id) = self.served.local_id((from, id))
                        && let Some((_, group)) = self.served.remove(id)
                    {
                        self.hosted.cancel(group, id);
                    }
                }
            }
        }
    }

    /// Returns whether the requests and responses of the frame may be used.
    fn receive_header(&mut self, from: NodeId, header: &Header) -> bool {
        let contact = self.peers.receive(from, header);
        if contact.is_interrupted || contact.has_restarted {
            self.interrupt(from);
        }
        if contact.has_restarted && !is_planted(Plant::RestsThroughRestart) {
            self.hosted.with_each_on(from, Group::peer_lost);
        }
        if contact.is_back && !(contact.has_restarted && is_planted(Plant::RestsThroughRestart)) {
            self.hosted.with_each_on(from, Group::peer_back);
        }
        if contact.became_reachable {
            self.calls.retry_parked();
        }
        contact.is_in_session
    }

    fn receive_request(&mut self, from: NodeId, head: RequestHead, body: ShardRequest) {
        let origin = (from, head.id);
        // The sender repeats a request that takes long, and the first copy will be answered.
        if self.served.local_id(origin).is_some() {
            return;
        }
        let (id, is_full) = (self.next_request_id(), self.served.is_full());
        self.served.add(id, origin, head.group);
        if is_full {
            return self.respond(id, Err(Error::Overloaded));
        }
        let request = group::Request {
            id,
            body: body.into(),
            deadline: self.now.after(Duration::from_millis(head.timeout_ms)),
            durability: match head.is_buffered {
                true => Durability::Buffered,
                false => Durability::Synced,
            },
        };
        self.serve(head.group, request);
    }

    fn receive_commit(
        &mut self,
        from: NodeId,
        group: GroupId,
        may_relay: bool,
        message: commit::Message,
    ) {
        let leader = self.hosted.leader(group);
        if leader == Some(self.me) {
            return self.hosted.deliver(group, message);
        }
        self.send_leader(from, group);
        if let Some(leader) = leader.filter(|_| may_relay) {
            let may_relay = false;
            let item = Item::Commit {
                group,
                may_relay,
                message,
            };
            self.send(leader, &item);
        }
    }
}
