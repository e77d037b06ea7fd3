//! A scripted network and a simulated clock, for the tests of other crates (feature `testing`).
//!
//! A test harness passes the messages of its state machines to a [`Network`], and implements
//! [`Stepped::step`] to deliver them and to run the timers. A test can then cut links, and inspect,
//! drop or hold back messages in flight. The network makes no random choices and keeps messages in
//! the order of sending, so the harness's seed alone determines a run.

use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;

use crate::Time;

/// A message of type `M` in flight between two addresses of type `A`.
#[derive(Clone, Debug)]
pub struct Packet<M, A = usize> {
    /// The sender.
    pub from: A,
    /// The receiver.
    pub to: A,
    /// The earliest time of arrival.
    pub due: Time,
    /// The message.
    pub message: M,
}

/// The messages in flight, and the faults of the links.
#[derive(Debug)]
pub struct Network<M, A = usize> {
    /// The packets in flight, oldest first.
    pub packets: Vec<Packet<M, A>>,
    /// The nodes that can neither send nor receive. Packets that they sent earlier still arrive.
    pub isolated: BTreeSet<A>,
    /// The links that lose all packets in one direction, as pairs of sender and receiver.
    pub cut: BTreeSet<(A, A)>,
}

impl<M, A> Default for Network<M, A> {
    fn default() -> Self {
        Self {
            packets: Vec::new(),
            isolated: BTreeSet::new(),
            cut: BTreeSet::new(),
        }
    }
}

impl<M, A: Copy + Ord> Network<M, A> {
    /// Sends a message that is due at once.
    pub fn send(&mut self, from: A, to: A, message: M) {
        self.send_for(Time::ZERO, from, to, message);
    }

    /// Sends a message that arrives no earlier than `due`.
    pub fn send_for(&mut self, due: Time, from: A, to: A, message: M) {
        if !self.isolated.contains(&from) {
            self.packets.push(Packet {
                from,
                to,
                due,
                message,
            });
        }
    }

    /// Removes the packets that are due at `now`, and returns those that are not lost.
    pub fn arrivals(&mut self, now: Time) -> Vec<Packet<M, A>> {
        let mut due = self.take_if(|packet| packet.due <= now);
        due.retain(|packet| !self.loses(packet));
        due
    }

    /// Removes and returns the matching packets, whether or not they are due or would be lost.
    pub fn take_if(&mut self, matches: impl Fn(&Packet<M, A>) -> bool) -> Vec<Packet<M, A>> {
        Vec::from_iter(self.packets.extract_if(.., |packet| matches(packet)))
    }

    /// Returns whether the packet's receiver is isolated or its link is cut.
    pub fn loses(&self, packet: &Packet<M, A>) -> bool {
        self.isolated.contains(&packet.to) || self.cut.contains(&(packet.from, packet.to))
    }
}

/// A test harness whose simulated time advances in steps of equal length.
pub trait Stepped {
    /// The simulated time that one step takes.
    const STEP: Duration;
    /// The number of steps after which [`Stepped::run_until`] fails.
    const STEPS_MAX: usize;

    /// Advances the time by one step, delivers the messages that are due, and runs the timers.
    fn step(&mut self);

    /// Describes the harness's state in the message of a timeout.
    fn describe(&self) -> String {
        String::new()
    }

    /// Runs `count` steps.
    fn run_steps(&mut self, count: usize) {
        (0..count).for_each(|_| self.step());
    }

    /// Runs for `time`, rounded up to whole steps.
    fn run_for(&mut self, time: Duration) {
        (0..time.as_nanos().div_ceil(Self::STEP.as_nanos())).for_each(|_| self.step());
    }

    /// Like [`Stepped::run_for`], with the time in milliseconds.
    fn run_millis(&mut self, millis: u64) {
        self.run_for(Duration::from_millis(millis));
    }

    /// Like [`Stepped::run_within`], with a limit of [`Stepped::STEPS_MAX`] steps.
    #[track_caller]
    fn run_until(&mut self, is_done: impl Fn(&Self) -> bool) -> Duration {
        self.run_within(Self::STEPS_MAX, is_done)
    }

    /// Runs until `is_done` holds, and returns the simulated time that this took.
    ///
    /// # Panics
    /// If `is_done` does not hold after `steps_max` steps.
    #[track_caller]
    fn run_within(&mut self, steps_max: usize, is_done: impl Fn(&Self) -> bool) -> Duration {
        let mut elapsed = Duration::ZERO;
        let mut steps = 0..steps_max;
        while !is_done(self) {
            let has_time = steps.next().is_some();
            assert!(has_time, "timed out after {elapsed:?}. {}", self.describe());
            self.step();
            elapsed += Self::STEP;
        }
        elapsed
    }
}
