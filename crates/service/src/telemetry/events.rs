//! The list of recent events: changes in the cluster and in this node.
//!
//! Each node describes its surroundings as [`Facts`] at short intervals, and a fact that appears,
//! changes or ends is an event. The state machines therefore need no hooks, but a change that is
//! undone between two observations is missed. Events are kept in memory. All nodes observe the
//! changes of the cluster, so those events outlive the restart of any one node, and [`merge`] shows
//! each of them once.
//!
//! Mass deletions are recorded directly. An application may repeat one all the time, so repetitions
//! share an event, and deletions fill at most half of the list.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Mutex, PoisonError};

use ringwood_api::json::EventRow;
use ringwood_env::UnixMillis;

/// The number of events that a node keeps.
pub const EVENTS_MAX: usize = 500;
/// Equal events of different nodes within this time describe the same change.
const SAME_CHANGE_MS: u64 = 30_000;
/// Equal deletions within this time after the first share its event.
const REPETITION_MS: u64 = 60_000;
const DELETION: &str = "deletion";

/// A statement that holds at the moment.
pub struct Fact {
    event: EventRow,
    /// The fact has changed if this text has. It defaults to the message.
    state: String,
    ending: Option<String>,
}

/// The facts of one observation, by their kind and subject.
#[derive(Default)]
pub struct Facts(BTreeMap<(&'static str, String), Fact>);

/// The events that this node has observed, newest first.
#[derive(Default)]
pub struct EventLog(Mutex<VecDeque<Recorded>>);

/// An event, and the number of times that it has occurred.
struct Recorded {
    event: EventRow,
    times: u64,
}

impl Facts {
    /// Adds a fact. `subject` identifies it among those of its kind.
    pub fn add(
        &mut self,
        kind: &'static str,
        subject: impl ToString,
        message: String,
    ) -> &mut Fact {
        self.0.entry((kind, subject.to_string())).or_insert(Fact {
            state: message.clone(),
            event: EventRow {
                kind: kind.to_owned(),
                message,
                ..EventRow::default()
            },
            ending: None,
        })
    }

    /// Returns the events that lead from `earlier` to these facts.
    pub fn changes_since(&self, earlier: &Self) -> Vec<EventRow> {
        let ended = earlier
            .0
            .iter()
            .filter(|&(key, _)| !self.0.contains_key(key));
        let ended = ended.filter_map(|(_, fact)| {
            Some(EventRow {
                message: fact.ending.clone()?,
                warning: false,
                ..fact.event.clone()
            })
        });
        let changed = (self.0.iter())
            .filter(|&(key, fact)| earlier.0.get(key).is_none_or(|old| old.state != fact.state));
        ended
            .chain(changed.map(|(_, fact)| fact.event.clone()))
            .collect()
    }
}

impl Fact {
    /// Names the node that the fact concerns.
    pub fn about(&mut self, node: &str) -> &mut Self {
        self.event.node = Some(node.to_owned());
        self
    }

    /// Marks the event as a warning if `is_problem` is true.
    pub fn warning(&mut self, is_problem: bool) -> &mut Self {
        self.event.warning = is_problem;
        self
    }

    /// Reports the fact again when `state` changes, instead of when the message does.
    pub fn state(&mut self, state: impl ToString) -> &mut Self {
        self.state = state.to_string();
        self
    }

    /// Reports the end of the fact with `message`.
    pub fn ending(&mut self, message: impl Into<String>) -> &mut Self {
        self.ending = Some(message.into());
        self
    }
}

impl EventLog {
    /// Adds events that occurred at `at`. A full log drops its oldest events.
    pub fn record(&self, at: UnixMillis, events: Vec<EventRow>) {
        let mut log = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        for event in events {
            push(&mut log, EventRow { at, ..event });
        }
    }

    /// Records a mass deletion. Returns `false` if it only repeats a recent one.
    pub(crate) fn record_deletion(&self, at: UnixMillis, message: &str) -> bool {
        let mut log = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let mut recent =
            (log.iter_mut()).take_while(|one| at.abs_diff(one.event.at) < REPETITION_MS);
        if let Some(first) = recent.find(|one| one.event.message == message) {
            first.times += 1;
            return false;
        }
        let event = EventRow {
            at,
            kind: DELETION.to_owned(),
            message: message.to_owned(),
            ..EventRow::default()
        };
        push(&mut log, event);
        true
    }

    /// Returns the latest events, or only those that affect `node`.
    pub(crate) fn latest(&self, limit: usize, node: Option<&str>) -> Vec<EventRow> {
        let log = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let wanted = log
            .iter()
            .filter(|one| node.is_none() || one.event.node.as_deref() == node);
        wanted.take(limit).map(Recorded::row).collect()
    }
}

impl Recorded {
    fn row(&self) -> EventRow {
        let mut row = self.event.clone();
        if self.times > 1 {
            row.message = format!("{} ({} times within a minute)", row.message, self.times);
        }
        row
    }
}

/// Adds an event within the limits on all events and on deletions.
fn push(log: &mut VecDeque<Recorded>, event: EventRow) {
    if event.kind == DELETION {
        let mut deletions = (0..log.len()).filter(|&index| log[index].event.kind == DELETION);
        if let Some(oldest) = deletions.nth(EVENTS_MAX / 2 - 1) {
            log.remove(oldest);
        }
    }
    log.truncate(EVENTS_MAX - 1);
    log.push_front(Recorded { event, times: 1 });
}

/// Combines the events of several observers, newest first.
pub fn merge(reports: Vec<(String, Vec<EventRow>)>) -> Vec<EventRow> {
    let mut all = Vec::new();
    for (observer, events) in &reports {
        all.extend(events.iter().rev().map(|event| (observer, event)));
    }
    all.sort_by_key(|(_, event)| event.at);
    let (mut merged, mut latest) = (Vec::<EventRow>::new(), BTreeMap::<&str, usize>::new());
    for (observer, event) in all {
        if let Some(&at) = latest.get(event.message.as_str())
            && event.at - merged[at].at <= SAME_CHANGE_MS
            && let Err(position) = merged[at].observers.binary_search(observer)
        {
            merged[at].observers.insert(position, observer.clone());
            continue;
        }
        latest.insert(&event.message, merged.len());
        merged.push(EventRow {
            observers: vec![observer.clone()],
            ..event.clone()
        });
    }
    merged.reverse();
    merged
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fact_is_reported_when_it_appears_changes_and_ends() {
        let facts = |message: &str, state: u8| {
            let mut facts = Facts::default();
            facts
                .add("fault", "disk", message.into())
                .warning(true)
                .state(state)
                .ending("over");
            facts
        };
        let steps = [
            Facts::default(),
            facts("a", 1),
            facts("b", 1),
            facts("c", 2),
            Facts::default(),
        ];
        let events = Vec::from_iter(
            steps
                .windows(2)
                .flat_map(|pair| pair[1].changes_since(&pair[0])),
        );
        let seen = Vec::from_iter(events.iter().map(|one| (&*one.message, one.warning)));
        assert_eq!(seen, [("a", true), ("c", true), ("over", false)]);
    }

    #[test]
    fn log_keeps_the_latest_events() {
        let log = EventLog::default();
        (0..2000).for_each(|at| log.record(at, vec![EventRow::default()]));
        let kept = log.latest(usize::MAX, None);
        assert_eq!((kept.len(), kept[0].at), (EVENTS_MAX, 1999));
        assert!(log.latest(1, Some("n1")).is_empty());
    }

    #[test]
    fn frequent_deletions_share_events_and_leave_room_for_others() {
        let log = EventLog::default();
        log.record(0, vec![EventRow::default()]);
        for second in (0..60_000).step_by(20) {
            assert_eq!(
                log.record_deletion(second * 1000, "Flush"),
                second % 60 == 0
            );
        }
        let kept = log.latest(usize::MAX, None);
        assert_eq!(kept[0].message, "Flush (3 times within a minute)");
        assert_eq!(kept[EVENTS_MAX / 2..], [EventRow::default()]);
    }

    #[test]
    fn merge_joins_observers_and_keeps_repetitions() {
        let event = |at| EventRow {
            at,
            ..EventRow::default()
        };
        let merged = merge(vec![
            ("n1".into(), vec![event(9000), event(2000)]),
            ("n2".into(), vec![event(u64::MAX), event(1000)]),
        ]);
        let seen = Vec::from_iter(merged.iter().map(|one| (one.at, one.observers.len())));
        assert_eq!(seen, [(u64::MAX, 1), (9000, 1), (1000, 2)]);
    }
}
