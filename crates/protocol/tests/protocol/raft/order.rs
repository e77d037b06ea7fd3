//! Checks the ordering rules of the `raft` module against a node's durable state.

use ringwood_protocol::raft::{Body, Entry, Message, Role, Status, Stored};
use ringwood_types::NodeId;

/// Checks that the term of a sent message is durable.
pub fn check_sent(durable: &Stored, message: &Message) -> Result<(), String> {
    let asks_only = matches!(
        message.body,
        Body::Vote { pre: true, .. }
            | Body::VoteReply {
                pre: true,
                granted: true
            }
    );
    if asks_only || message.term <= durable.hard.term {
        return Ok(());
    }
    Err(format!(
        "order 3: {message:?} leaves in {:?}",
        durable.hard.term
    ))
}

/// Checks that a leader's own vote is durable.
pub fn check_leads(durable: &Stored, node: NodeId, status: &Status) -> Result<(), String> {
    let elected = durable.hard.term == status.term && durable.hard.vote == Some(node);
    if status.role != Role::Leader || elected {
        return Ok(());
    }
    Err(format!(
        "order 4: {node} leads {:?} before its vote is durable",
        status.term
    ))
}

/// Checks that an applied entry is durable.
pub fn check_applied(durable: &Stored, entry: &Entry) -> Result<(), String> {
    let stands = entry.index <= durable.snapshot.index || durable.entries.contains(entry);
    if stands {
        return Ok(());
    }
    Err(format!(
        "order 5: {:?} is applied before it is durable",
        entry.index
    ))
}
