//! Checks by key that shards stay in service while a second fault meets the cure of the first.
//!
//! At most two nodes have damage or an empty disk at once. In a run without other faults, every key thus
//! keeps an intact copy and a majority of its voters. A *probe* reads a key and commits a log entry, and each
//! key must pass one within [`SERVED_WITHIN`]. The end of the run requires all copies to be intact and equal.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use ringwood_node::{CopyCondition, GroupSurvey};
use ringwood_strong::client::{Outcome, Request};
use ringwood_strong::driver::{ClientId, Input};
use ringwood_strong::model::{Check, Comparison, Operation, Transaction};

use super::{NAMESPACE, strong_mix};
use crate::member::Member;
use crate::mix::DamageMix;
use crate::queue::{Moment, SECOND};
use crate::strong::Key;
use crate::world::state::Sim;

/// This covers the delayed election of a damaged copy, and the transfer of a snapshot to a needed voter.
const SERVED_WITHIN: Moment = 8 * SECOND;
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// The time after which the operator deals with a shard that the cluster reports as beyond healing.
const OPERATOR_DELAY: Moment = 10 * SECOND;

/// The probes of a run with second faults.
#[derive(Default)]
pub(super) struct Probes {
    sent: u64,
    in_flight: BTreeMap<ClientId, Key>,
    /// The time of each key's first probe since its last success.
    waiting_since: BTreeMap<Key, Moment>,
    needs_operator_since: Option<Moment>,
}

impl Probes {
    pub(super) fn tick(&mut self, sim: &mut Sim) {
        match sim.mix.damage {
            Some(DamageMix::SecondFault { is_alone: true }) => self.probe_keys(sim),
            Some(DamageMix::SecondFault { is_alone: false }) if sim.healing => {
                self.undo_reported_loss(sim)
            }
            _ => {}
        }
    }

    pub(super) fn on_response(&mut self, sim: &Sim, id: ClientId, outcome: &Outcome) {
        match (self.in_flight.remove(&id), outcome) {
            (Some(key), Ok(_)) => _ = self.waiting_since.remove(&key),
            (Some(key), Err(error)) => {
                sim.log(|| format!("the probe of {key} fails with {error:?}"))
            }
            (None, _) => {}
        }
    }

    fn probe_keys(&mut self, sim: &mut Sim) {
        let has_fault = sim.nodes.iter().any(|one| one.injected.remains)
            || sim.nodes.unsettled_group().is_some();
        for key in
            (0..strong_mix(sim).keys).flat_map(|number| [Key::List(number), Key::Counter(number)])
        {
            if !has_fault && !self.waiting_since.contains_key(&key) {
                continue;
            }
            let since = *self.waiting_since.entry(key).or_insert(sim.now);
            if sim.now > since + SERVED_WITHIN {
                sim.violate(
                    46,
                    format!("{key} has an intact copy, but is not served since {since}"),
                );
            }
            self.send(sim, key);
        }
    }

    /// The condition fails, so the probe writes only the record of its idempotency key.
    fn send(&mut self, sim: &mut Sim, key: Key) {
        self.sent += 1;
        let id = ClientId::MAX / 2 - self.sent;
        let name = Bytes::from(key.to_string());
        let never = Check::Version {
            is: Comparison::Equal,
            version: u64::MAX,
        };
        let transaction = Transaction::of(Operation::Delete { key: name.clone() })
            .when(name, never)
            .with_idempotency_key(format!("probe-{}", self.sent).into());
        let deadline = sim.time().after(PROBE_TIMEOUT);
        let first = sim.random.index(sim.nodes.len());
        let prepared = (first..sim.nodes.len()).chain(0..first).find_map(|at| {
            let node = sim.nodes[at].serving()?;
            let namespace = node.namespace(NAMESPACE).ok()?;
            let request = Request::Transact(transaction.clone());
            Some((
                at,
                node.prepare_strong(id, &namespace, request, None, deadline)
                    .ok()?,
            ))
        });
        if let Some((at, request)) = prepared {
            self.in_flight.insert(id, key);
            sim.driver_input(at, Input::Request(request));
        }
    }

    /// A crash or a cut beside two other faults can destroy the last current copy of a row. The history
    /// cannot be checked after such a loss, so the damage is undone if the cluster needs an operator.
    fn undo_reported_loss(&mut self, sim: &mut Sim) {
        let needs_operator = needs_operator(sim);
        self.needs_operator_since =
            needs_operator.then(|| self.needs_operator_since.unwrap_or(sim.now));
        if self
            .needs_operator_since
            .take_if(|since| sim.now > *since + OPERATOR_DELAY)
            .is_some()
        {
            sim.log(|| "a shard needs an operator, so the damage is undone".to_owned());
            sim.nodes.iter_mut().for_each(Member::undo_damage);
        }
    }
}

/// Returns whether a shard is doubtful, or has lost its majority because damaged copies cannot be opened.
fn needs_operator(sim: &Sim) -> bool {
    let Some(topology) = sim.nodes.topology() else {
        return false;
    };
    let mut reports = BTreeMap::new();
    let mut has_closed_copy = false;
    for up in sim.nodes.iter().filter_map(Member::in_cluster) {
        if let Some(report) = up.strong.as_ref().and_then(|host| host.report()) {
            has_closed_copy |= report
                .copies
                .iter()
                .any(|one| one.condition == CopyCondition::Damaged);
            reports.insert(up.cluster.id(), report);
        }
        has_closed_copy |= up.node.damage().needs_rebuild();
    }
    let surveys = GroupSurvey::all(topology, &reports);
    surveys
        .iter()
        .any(|one| one.doubtful_rows().is_some() || (has_closed_copy && one.is_out_of_reach()))
}
