//! One window, and the queues of the namespaces that wait for it.
//!
//! The order is that of start-time fair queueing. Each namespace has a virtual time, which advances
//! by the cost of the work that leaves its queue, and the earliest namespace goes next. A namespace
//! that was idle continues at the current virtual time, so it cannot save up turns.

use alloc::collections::BTreeMap;
use core::time::Duration;

use ringwood_types::NamespaceId;

use super::Ticket;
use super::class::Work;
use super::injected_bugs::{Plant, Planted};
use crate::time::Time;

/// The largest cost by which responses delay a namespace. It equals 16 MiB.
const DEBT_MAX: u64 = 4096;

#[derive(Debug)]
pub(super) struct FairQueue<W> {
    /// The longest time for which work keeps its place in the window.
    pub(super) hold: Duration,
    /// The weight that a namespace may run even if the window is full.
    allowance: u32,
    flows: BTreeMap<NamespaceId, Flow<W>>,
    /// The work in the window by ticket number, with the time at which it loses its place.
    places: BTreeMap<u64, (Work, Time)>,
    /// No place is lost before this time.
    next_release: Option<Time>,
    /// The total weight of `places`.
    weight: u32,
    queued: usize,
    virtual_time: u64,
}

/// The work of one namespace.
#[derive(Debug)]
struct Flow<W> {
    /// The waiting work by ticket number, with its time of arrival.
    waiting: BTreeMap<u64, (Work, Time, W)>,
    /// The weight of the namespace's places.
    weight: u32,
    virtual_time: u64,
}

impl<W> FairQueue<W> {
    pub(super) const fn new(hold: Duration, allowance: u32) -> Self {
        Self {
            hold,
            allowance,
            flows: BTreeMap::new(),
            places: BTreeMap::new(),
            next_release: None,
            weight: 0,
            queued: 0,
            virtual_time: 0,
        }
    }

    /// Gives new work a place if it need not wait, and returns whether it did.
    pub(super) fn try_start(&mut self, now: Time, ticket: Ticket, window: u32) -> bool {
        let (has_room, allowance) = (self.queued == 0 && self.weight < window, self.allowance);
        let flow = self.flow(ticket.work);
        let may_start = has_room || flow.waiting.is_empty() && flow.weight < allowance;
        if may_start {
            self.occupy(ticket, now.after(self.hold));
        }
        may_start
    }

    pub(super) fn push(&mut self, now: Time, Ticket { work, number }: Ticket, waiter: W) {
        self.flow(work).waiting.insert(number, (work, now, waiter));
        self.queued += 1;
    }

    /// Gives the next waiting work a place, if the window has room (INVARIANT scheduler-2).
    pub(super) fn pop(&mut self, now: Time, window: u32, planted: Planted) -> Option<W> {
        if self.weight >= window {
            return None;
        }
        let current = self.virtual_time;
        let turns = self.flows.values_mut().filter_map(|flow| {
            let oldest = *flow.waiting.first_key_value()?.0;
            Some(((flow.virtual_time.max(current), oldest), flow))
        });
        let ((start, _), flow) = turns.min_by_key(|(turn, _)| *turn)?;
        let (number, (work, _, waiter)) = flow.waiting.pop_first()?;
        flow.virtual_time = match planted.has(Plant::CostIgnored) {
            true => start + 1,
            false => start + u64::from(work.cost),
        };
        self.virtual_time = start;
        self.queued -= 1;
        self.occupy(Ticket { work, number }, now.after(self.hold));
        Some(waiter)
    }

    /// Removes work from its queue, or frees its place after `pause`.
    pub(super) fn finish(&mut self, now: Time, ticket: Ticket, pause: Duration) {
        let Ticket { work, number } = ticket;
        if let Some((_, until)) = self.places.remove(&number) {
            self.weight -= work.weight();
            self.flow(work).weight -= work.weight();
            if !pause.is_zero() {
                self.occupy(ticket, until.min(now.after(pause)));
            }
        } else if self.flow(work).waiting.remove(&number).is_some() {
            self.queued -= 1;
        }
    }

    /// Delays the next turn of the namespace of `work` by a further `cost`. The debt is bounded,
    /// because work that starts without waiting does not advance the queue's time (INVARIANT scheduler-1).
    pub(super) fn charge(&mut self, work: Work, cost: u64) {
        if self.queued == 0 {
            return;
        }
        let current = self.virtual_time;
        let flow = self.flow(work);
        let charged = (flow.virtual_time.max(current) + cost).min(current + DEBT_MAX);
        flow.virtual_time = flow.virtual_time.max(charged);
    }

    /// Returns the part of the window that the namespace of `work` takes.
    pub(super) fn weight_of(&self, work: Work) -> u32 {
        self.flows
            .get(&work.namespace)
            .map_or(0, |flow| flow.weight)
    }

    /// Frees the places whose time is over (INVARIANT scheduler-1).
    pub(super) fn release_due(&mut self, now: Time) {
        if self.next_release.is_none_or(|due| due > now) {
            return;
        }
        for (_, (work, _)) in self.places.extract_if(.., |_, (_, until)| *until <= now) {
            self.weight -= work.weight();
            (self.flows.entry(work.namespace)).and_modify(|flow| flow.weight -= work.weight());
        }
        self.next_release = self.places.values().map(|(_, until)| *until).min();
    }

    /// Returns when [`Self::release_due`] may let waiting work start.
    pub(super) fn next_deadline(&self) -> Option<Time> {
        self.next_release.filter(|_| self.queued > 0)
    }

    pub(super) fn clear(&mut self) {
        *self = Self::new(self.hold, self.allowance);
    }

    pub(super) fn remove_idle(&mut self) {
        (self.flows).retain(|_, flow| flow.weight > 0 || !flow.waiting.is_empty());
    }

    /// Returns the length of the queue that `work` would join, and the arrival of its oldest entry.
    pub(super) fn backlog(&self, work: Work) -> Option<(usize, Time)> {
        let waiting = &self.flows.get(&work.namespace)?.waiting;
        let (_, (_, oldest, _)) = waiting.first_key_value()?;
        Some((waiting.len(), *oldest))
    }

    /// Returns the mean length of the queues that are not empty.
    pub(super) fn mean_backlog(&self) -> usize {
        let flows = self.flows.values().filter(|flow| !flow.waiting.is_empty());
        self.queued / flows.count().max(1)
    }

    pub(super) const fn queued(&self) -> usize {
        self.queued
    }

    pub(super) fn running(&self) -> usize {
        self.places.len()
    }

    fn occupy(&mut self, Ticket { work, number }: Ticket, until: Time) {
        self.weight += work.weight();
        self.flow(work).weight += work.weight();
        self.places.insert(number, (work, until));
        self.next_release = Some(self.next_release.map_or(until, |due| due.min(until)));
    }

    fn flow(&mut self, work: Work) -> &mut Flow<W> {
        self.flows.entry(work.namespace).or_insert_with(|| Flow {
            waiting: BTreeMap::new(),
            weight: 0,
            virtual_time: 0,
        })
    }
}
