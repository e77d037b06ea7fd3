//! `CLIENT KILL` and `CLIENT UNBLOCK`. Both reach only the connections of this node.

use bytes::Bytes;

use super::retain_type;
use crate::command::args::{self, Keyword, SYNTAX};
use crate::command::quoted;
use crate::resp::{ErrorReply, Reply};
use crate::session::Host;

/// An action of one client on the connection of another.
#[derive(Debug)]
pub enum Interrupt {
    /// Closes the connection.
    Kill,
    /// Ends a blocking command with this reply.
    Unblock(Reply),
}

/// Runs `CLIENT KILL` for the client `own_id`.
pub(super) fn kill(own_id: u64, filters: &[Bytes], host: &impl Host) -> Result<Reply, ErrorReply> {
    let mut clients = host.all_clients();
    if let [address] = filters {
        let found = clients
            .iter()
            .find(|client| client.address.as_bytes() == &address[..]);
        let is_killed = found.is_some_and(|client| host.interrupt(client.id, Interrupt::Kill));
        return is_killed
            .then_some(Reply::OK)
            .ok_or(ErrorReply::constant("ERR No such client"));
    }
    let (mut skips_caller, now) = (true, host.now());
    for filter in filters.chunks(2) {
        let [name, value] = filter else {
            return Err(SYNTAX);
        };
        match &*Keyword::new(name) {
            b"id" => {
                let id = positive(value, "ERR client-id should be greater than 0")?;
                clients.retain(|client| client.id == id);
            }
            b"maxage" => {
                let seconds = positive(value, "ERR maxage should be greater than 0")?;
                clients.retain(|client| now.saturating_sub(client.connected_at) / 1000 >= seconds);
            }
            b"addr" => clients.retain(|client| client.address.as_bytes() == &value[..]),
            b"type" => retain_type(&mut clients, value)?,
            b"user" if &value[..] == b"default" => {}
            b"user" => {
                return Err(ErrorReply::new(format!(
                    "ERR No such user '{}'",
                    quoted(value, 128)
                )));
            }
            b"skipme" if value.eq_ignore_ascii_case(b"yes") => skips_caller = true,
            b"skipme" if value.eq_ignore_ascii_case(b"no") => skips_caller = false,
            b"laddr" => clients.retain(|client| client.local_address().as_bytes() == &value[..]),
            _ => return Err(SYNTAX),
        }
    }
    clients.retain(|client| {
        !(skips_caller && client.id == own_id) && host.interrupt(client.id, Interrupt::Kill)
    });
    Ok(Reply::count(clients.len()))
}

/// Runs `CLIENT UNBLOCK`.
pub(super) fn unblock(id: &[u8], reason: &[u8], host: &impl Host) -> Result<Reply, ErrorReply> {
    let reply = match &*Keyword::new(reason) {
        b"timeout" => Reply::NullArray,
        b"error" => Reply::error("UNBLOCKED client unblocked via CLIENT UNBLOCK"),
        _ => {
            return Err(ErrorReply::constant(
                "ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR",
            ));
        }
    };
    let id = u64::try_from(args::integer(id)?);
    Ok(id
        .is_ok_and(|id| host.interrupt(id, Interrupt::Unblock(reply)))
        .into())
}

fn positive(arg: &[u8], error: &'static str) -> Result<u64, ErrorReply> {
    let number = args::integer(arg).ok().filter(|number| *number > 0);
    number
        .map(i64::unsigned_abs)
        .ok_or(ErrorReply::constant(error))
}
