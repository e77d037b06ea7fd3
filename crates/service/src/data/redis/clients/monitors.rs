//! [`Monitors`]: the connections that have sent `MONITOR`, and the lines that they receive.

use std::fmt::Write;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use ringwood_env::UnixMillis;
use ringwood_redis::command::{Command, Id};
use ringwood_redis::session::ClientInfo;

use super::lock;
use crate::runtime::Mailbox;

/// A monitor that is this many bytes behind is disconnected.
const BACKLOG_MAX: usize = 8 << 20;
/// A line shows about this many bytes of a command.
const LINE_LEN_MAX: usize = 16 << 10;

#[derive(Default)]
pub(in crate::data::redis) struct Monitors {
    mailboxes: Mutex<Vec<Arc<Mailbox>>>,
    is_active: AtomicBool,
}

impl Monitors {
    #[inline]
    pub(in crate::data::redis) fn is_active(&self) -> bool {
        self.is_active.load(Relaxed)
    }

    /// Starts or stops the lines for one connection.
    pub(in crate::data::redis) fn set(&self, mailbox: &Arc<Mailbox>, is_monitor: bool) {
        let mut all = lock(&self.mailboxes);
        all.retain(|other| !Arc::ptr_eq(other, mailbox));
        all.extend(is_monitor.then(|| Arc::clone(mailbox)));
        self.is_active.store(!all.is_empty(), Relaxed);
    }

    /// Shows a command of `client` to all other connections that monitor.
    #[cold]
    pub(in crate::data::redis) fn show(
        &self,
        now: UnixMillis,
        client: &ClientInfo,
        command: &Command,
    ) {
        let line = describe(now, client, command);
        for mailbox in lock(&self.mailboxes).iter() {
            if mailbox.client_id != client.id() && mailbox.push(&line) > BACKLOG_MAX {
                mailbox.close();
            }
        }
    }
}

fn describe(now: UnixMillis, client: &ClientInfo, command: &Command) -> Bytes {
    let database = client.database();
    let database = database.number().map_or_else(
        || database.namespace().to_owned(),
        |number| number.to_string(),
    );
    let mut line = format!(
        "+{}.{:03}000 [{database} {}]",
        now / 1000,
        now % 1000,
        client.address()
    );
    let has_token = matches!(command.spec().id, Id::Auth | Id::Hello);
    for (index, arg) in command.args().iter().enumerate() {
        let arg = if has_token && index > 0 {
            b"(redacted)"
        } else {
            &arg[..]
        };
        let room = LINE_LEN_MAX.saturating_sub(line.len());
        // Unlike Rust, Redis does not escape an apostrophe.
        let text = arg[..arg.len().min(room)]
            .escape_ascii()
            .to_string()
            .replace("\\'", "'");
        let rest = if arg.len() < room { "" } else { "..." };
        write!(line, " \"{text}{rest}\"").expect("a string accepts every write");
        if !rest.is_empty() {
            break;
        }
    }
    (line + "\r\n").into()
}
