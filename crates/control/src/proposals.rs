//! Tracks the commands that this node has proposed to the metadata group, and retries them.
//!
//! A command keeps its id across attempts, so it is applied once even if messages are lost
//! (`cluster-1`). The caller routes each attempt to the leader.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::time::Duration;

use ringwood_types::{NodeId, Time};

use crate::topology::{Command, CommandId, Request};

/// How long an attempt waits for its response.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);
/// The delay after a failed attempt.
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// The size of each boot's range of command numbers. A generation needs slightly more than 32 bits.
const NUMBERS_PER_BOOT: u64 = 1 << 31;

/// The commands in flight, each with a purpose of type `P`.
#[derive(Debug)]
pub struct Proposals<P> {
    me: NodeId,
    last: u64,
    open: BTreeMap<CommandId, Proposal<P>>,
}

#[derive(Debug)]
struct Proposal<P> {
    command: Command,
    purpose: P,
    /// The time of the next attempt, unless a response arrives first.
    due: Time,
    /// The time at which retries end.
    until: Time,
}

impl<P> Proposals<P> {
    /// Creates an empty set for the boot of `me` that has this generation.
    #[must_use]
    pub fn new(me: NodeId, generation: u64) -> Self {
        Self {
            me,
            last: generation * NUMBERS_PER_BOOT,
            open: BTreeMap::new(),
        }
    }

    /// Adds a command, which is retried until it commits or the time `until` is reached.
    pub fn add(&mut self, now: Time, command: Command, purpose: P, until: Time) {
        let id = self.next_id();
        let proposal = Proposal {
            command,
            purpose,
            due: now,
            until,
        };
        self.open.insert(id, proposal);
    }

    /// Returns an unused command id.
    pub const fn next_id(&mut self) -> CommandId {
        self.last += 1;
        CommandId {
            proposer: self.me,
            number: self.last,
        }
    }

    /// Returns whether an equal command is in flight.
    #[must_use]
    pub fn contains(&self, command: &Command) -> bool {
        self.open.values().any(|one| one.command == *command)
    }

    /// Returns the purpose of a command that is in flight.
    #[must_use]
    pub fn purpose(&self, id: CommandId) -> Option<&P> {
        self.open.get(&id).map(|one| &one.purpose)
    }

    /// Returns the commands to submit now, and starts the timeout of each attempt.
    pub fn take_due(&mut self, now: Time) -> Vec<Request> {
        let due = self.open.iter_mut().filter(|(_, one)| one.due <= now);
        due.map(|(&id, one)| {
            one.due = now.after(ATTEMPT_TIMEOUT);
            let command = one.command.clone();
            Request { id, command }
        })
        .collect()
    }

    /// Schedules another attempt after one has failed.
    pub fn retry(&mut self, now: Time, id: CommandId) {
        if let Some(one) = self.open.get_mut(&id) {
            one.due = now.after(RETRY_DELAY);
        }
    }

    /// Removes a committed command and returns its purpose, or `None` if it was already removed.
    pub fn finish(&mut self, id: CommandId) -> Option<P> {
        self.open.remove(&id).map(|one| one.purpose)
    }

    /// Removes the commands whose time is up and returns their purposes. Their outcome is unknown.
    pub fn take_expired(&mut self, now: Time) -> Vec<P> {
        let over = self.open.extract_if(.., |_, one| one.until <= now);
        over.map(|(_, one)| one.purpose).collect()
    }

    /// Returns the time of the next attempt or expiry.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Time> {
        let times = self.open.values().map(|one| one.due.min(one.until));
        times.min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(millis: u64) -> Time {
        Time::from_micros(millis * 1000)
    }

    #[test]
    fn command_is_retried_under_one_id_until_it_commits() {
        let me = NodeId::new(4);
        let mut proposals = Proposals::new(me, 2);
        let command = Command::Returned { node: me };
        proposals.add(at(0), command.clone(), "returned", at(9000));
        assert!(proposals.contains(&command));
        let [first] = &proposals.take_due(at(0))[..] else {
            panic!("one is due");
        };
        assert_eq!(proposals.take_due(at(100)), []);
        proposals.retry(at(100), first.id);
        assert_eq!(proposals.next_deadline(), Some(at(150)));
        assert_eq!(proposals.take_due(at(150)), core::slice::from_ref(first));
        assert_eq!(proposals.take_due(at(2150)), core::slice::from_ref(first));
        assert_eq!(proposals.finish(first.id), Some("returned"));
        assert_eq!(proposals.finish(first.id), None);
        // A later boot never reuses a command number.
        let mut later = Proposals::new(me, 3);
        later.add(at(0), command, (), at(9000));
        assert!(later.take_due(at(0))[0].id > first.id);
    }

    #[test]
    fn uncommitted_command_expires_at_its_deadline() {
        let me = NodeId::new(4);
        let mut proposals = Proposals::new(me, 1);
        proposals.add(at(0), Command::Returned { node: me }, 7, at(100));
        assert_eq!(proposals.next_deadline(), Some(at(0)));
        proposals.take_due(at(0));
        assert_eq!(proposals.next_deadline(), Some(at(100)));
        assert!(proposals.take_expired(at(99)).is_empty());
        assert_eq!(proposals.take_expired(at(100)), [7]);
        assert_eq!(proposals.next_deadline(), None);
    }
}
