//! [`Control`]: the part of a connection that `CLIENT KILL`, `CLIENT UNBLOCK` and `REDIRECT` can reach.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use ringwood_redis::resp::Reply;
use ringwood_redis::session::Interrupt;
use tokio::sync::Notify;

use crate::auth::{Principal, Role};
use crate::runtime::Mailbox;
use crate::runtime::tracking::Inbox;

/// The controls of the open connections of a node, by client id.
#[derive(Default)]
pub(super) struct Controls(Mutex<BTreeMap<u64, Arc<Control>>>);

/// The signals that other tasks send to one connection.
#[derive(Default)]
pub struct Control {
    pub(super) mailbox: Arc<Mailbox>,
    pub(super) inbox: Arc<Inbox>,
    state: Mutex<State>,
    unblocked: Notify,
}

#[derive(Default)]
struct State {
    /// The name of the connection's token.
    owner: Option<String>,
    is_blocked: bool,
    /// The reply with which the blocking command must end.
    verdict: Option<Reply>,
    /// The client has killed its own connection, which still sends the reply.
    quits: bool,
}

impl State {
    /// Only an administrator without a scope reaches the connections of other tokens.
    fn admits(&self, principal: &Principal) -> bool {
        let is_admin = principal.role() == Some(Role::Admin) && principal.scope().is_none();
        is_admin
            || principal
                .name()
                .is_some_and(|name| self.owner.as_deref() == Some(&*name))
    }
}

impl Controls {
    pub(super) fn register(&self, id: u64) -> Arc<Control> {
        let control = Arc::new(Control {
            mailbox: Arc::new(Mailbox::new(id)),
            ..Control::default()
        });
        lock(&self.0).insert(id, Arc::clone(&control));
        control
    }

    pub(super) fn remove(&self, id: u64) {
        lock(&self.0).remove(&id);
    }

    /// Returns whether the connection `id` is open, and `principal` may reach it.
    pub(super) fn is_reachable(&self, principal: &Principal, id: u64) -> bool {
        let control = lock(&self.0).get(&id).cloned();
        control.is_some_and(|control| lock(&control.state).admits(principal))
    }

    /// Returns the inbox of the connection `id`, or a closed one.
    pub(super) fn inbox(&self, id: u64) -> Arc<Inbox> {
        if let Some(control) = lock(&self.0).get(&id) {
            return Arc::clone(&control.inbox);
        }
        let closed = Inbox::default();
        closed.close();
        Arc::new(closed)
    }

    /// Closes the connection `id` at once.
    pub(super) fn close(&self, id: u64) {
        if let Some(control) = lock(&self.0).get(&id) {
            control.mailbox.close();
        }
    }

    /// Interrupts the connection `id` for the client `caller_id`. Returns whether that had an effect.
    pub(super) fn interrupt(
        &self,
        caller_id: u64,
        principal: &Principal,
        id: u64,
        interrupt: Interrupt,
    ) -> bool {
        let Some(control) = lock(&self.0).get(&id).cloned() else {
            return false;
        };
        let mut state = lock(&control.state);
        match interrupt {
            _ if !state.admits(principal) => return false,
            Interrupt::Kill if id == caller_id => state.quits = true,
            Interrupt::Kill => return control.mailbox.close(),
            Interrupt::Unblock(_) if !state.is_blocked => return false,
            Interrupt::Unblock(reply) => {
                (state.is_blocked, state.verdict) = (false, Some(reply));
                control.unblocked.notify_one();
            }
        }
        true
    }
}

impl Control {
    /// Waits until the connection must close, because it was killed or is a slow subscriber.
    pub async fn killed(&self) {
        self.mailbox.closed().await;
    }

    /// Waits until invalidations arrive. Nothing else wakes the connection for them, so the adapter must
    /// always be waiting for this.
    pub async fn invalidated(&self) {
        self.inbox.arrival().await;
    }

    /// Marks the start or the end of a blocking command.
    pub fn set_blocked(&self, is_blocked: bool) {
        let mut state = lock(&self.state);
        (state.is_blocked, state.verdict) = (is_blocked, None);
    }

    /// Waits for `CLIENT UNBLOCK`, and returns the reply for the blocking command.
    pub async fn unblocked(&self) -> Reply {
        loop {
            let verdict = lock(&self.state).verdict.take();
            match verdict {
                Some(reply) => return reply,
                None => self.unblocked.notified().await,
            }
        }
    }

    pub(super) fn set_owner(&self, principal: &Principal) {
        lock(&self.state).owner = principal.name().map(String::from);
    }

    pub(super) fn quits(&self) -> bool {
        lock(&self.state).quits
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
