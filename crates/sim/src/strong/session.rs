//! A client's interface to the simulator: it sends requests, sleeps and reads the time.

use std::cell::{Cell, RefCell, RefMut};
use std::future::poll_fn;
use std::rc::Rc;
use std::task::Poll;

use ringwood_env::SeededRandom;
use ringwood_strong::client::{Layout, Outcome, Request};

use super::Broken;
use super::history::History;
use super::progress::{Sent, SteadyPeriods, requested_wait};
use crate::mix::StrongMix;
use crate::queue::Moment;

/// The stage of a run, as far as the clients know it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    /// The clients send random requests.
    Working,
    /// The clients start no more writes, and their keys and leases expire.
    Stopping,
    /// Nothing changes any more. The clients read the final state and finish.
    Verifying,
}

/// What a client needs from the simulator before it can continue.
pub(crate) enum Command {
    Send(Box<Request>),
    Sleep(Moment),
}

/// The state that all clients share.
pub(super) struct Shared {
    pub(super) mix: StrongMix,
    pub(super) layout: RefCell<Layout>,
    pub(super) random: SeededRandom,
    pub(super) now: Cell<Moment>,
    pub(super) clock_doubt: Cell<Moment>,
    pub(super) may_expire_late: Cell<bool>,
    pub(super) phase: Cell<Phase>,
    pub(super) history: RefCell<History>,
    pub(super) steady: RefCell<SteadyPeriods>,
}

/// The exchange between one client and the simulator.
#[derive(Default)]
pub(super) struct Mailbox {
    pub(super) command: Cell<Option<Command>>,
    pub(super) outcome: Cell<Option<Outcome>>,
    pub(super) sent: Cell<Option<Sent>>,
}

/// One client's handle.
pub(super) struct Session {
    shared: Rc<Shared>,
    mailbox: Rc<Mailbox>,
}

impl Session {
    pub(super) const fn new(shared: Rc<Shared>, mailbox: Rc<Mailbox>) -> Self {
        Self { shared, mailbox }
    }

    /// Sends a request to some node. If no response arrives, the outcome is unknown.
    pub(super) async fn send(&self, request: Request) -> Outcome {
        let (at, wait) = (self.now(), requested_wait(&request));
        self.mailbox.sent.set(Some(Sent { at, wait }));
        self.perform(Command::Send(Box::new(request))).await;
        self.mailbox
            .outcome
            .take()
            .expect("a request has an outcome")
    }

    pub(super) async fn sleep(&self, duration: Moment) {
        self.perform(Command::Sleep(duration)).await;
    }

    /// Sleeps for a random time below `limit`.
    pub(super) async fn pause(&self, limit: Moment) {
        self.sleep(self.random().below(limit)).await;
    }

    /// Checks that a wait from `began` until now has taken at most `limit` of a steady period.
    pub(super) fn check_wait(
        &self,
        waiter: &str,
        began: Moment,
        limit: Moment,
    ) -> Result<(), Broken> {
        let steady = self.shared.steady.borrow();
        steady.check_wait(waiter, began..self.now(), limit)
    }

    pub(super) fn now(&self) -> Moment {
        self.shared.now.get()
    }

    /// Returns the largest error so far of the time by which keys expire.
    pub(super) fn clock_doubt(&self) -> Moment {
        self.shared.clock_doubt.get()
    }

    /// Returns how long a key may outlive its TTL.
    pub(super) fn expiry_delay_max(&self) -> Moment {
        match self.shared.may_expire_late.get() {
            true => Moment::MAX,
            false => self.clock_doubt(),
        }
    }

    pub(super) fn phase(&self) -> Phase {
        self.shared.phase.get()
    }

    pub(super) fn is_working(&self) -> bool {
        self.phase() == Phase::Working
    }

    pub(super) fn mix(&self) -> &StrongMix {
        &self.shared.mix
    }

    pub(super) fn layout(&self) -> Layout {
        self.shared.layout.borrow().clone()
    }

    pub(super) fn random(&self) -> &SeededRandom {
        &self.shared.random
    }

    pub(super) fn history(&self) -> RefMut<'_, History> {
        self.shared.history.borrow_mut()
    }

    /// Yields once. The simulator resumes the client only when it has performed the command.
    async fn perform(&self, command: Command) {
        let mut command = Some(command);
        poll_fn(|_| match command.take() {
            Some(command) => {
                self.mailbox.command.set(Some(command));
                Poll::Pending
            }
            None => Poll::Ready(()),
        })
        .await;
    }
}
