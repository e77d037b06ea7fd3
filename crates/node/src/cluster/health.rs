//! What the detector of failures finds, and what follows: coordinators ask the others first, and who is silent for too
//! long is given up.

use ringwood_protocol::Time;
use ringwood_protocol::coordinator::Health;
use ringwood_protocol::membership::{self, State};
use ringwood_protocol::topology::Command;
use ringwood_types::NodeId;

use super::Cluster;
use super::interface::{Effect, Message, Stopped};

impl Cluster {
    pub(super) fn of_detector(&mut self, now: Time, effect: membership::Effect) {
        match effect {
            membership::Effect::Send { to, message } => {
                let message = Message::Membership(message);
                self.effects.push_back(Effect::Tell { to, message });
            }
            membership::Effect::Changed {
                node,
                from,
                to,
                why,
                ..
            } => {
                let name = self.name_of(node);
                tracing::info!(node = name, %from, %to, %why, "a member's health has changed");
                if to == State::Healthy {
                    self.back(now, Some(node));
                }
                self.note_health(node, to);
            }
            membership::Effect::Propose { node, silent_for } => {
                if self.leads() {
                    let name = self.name_of(node);
                    tracing::warn!(
                        node = name,
                        ?silent_for,
                        "a member is given up: it is silent for too long"
                    );
                    let by_operator = false;
                    self.duty(now, Command::MarkPermanentlyFailed { node, by_operator });
                }
            }
            membership::Effect::Superseded { generation } => {
                self.stop(Stopped::Superseded { generation });
            }
        }
    }

    /// What is wrong with this node that no detector finds, as it answers all the same.
    pub(super) fn trouble(&self) -> Option<String> {
        let engine = self.node.engine();
        Some(if let Some(failure) = engine.failure() {
            format!("its store has failed: {failure}")
        } else if let Some(awaited) = self.awaits() {
            format!("it waits: {awaited}")
        } else if engine.is_disk_full() {
            "its disk is full".to_owned()
        } else if self.metadata.has_stopped() {
            "it hears of no changes until it is started again".to_owned()
        } else if !self.node.knows_its_cluster() {
            "it waits to hear from its cluster".to_owned()
        } else {
            return None;
        })
    }

    fn note_health(&mut self, node: NodeId, state: State) {
        let health = match state {
            State::Healthy | State::Removed => None,
            State::Suspicious => Some(Health::Suspicious),
            State::Down | State::PermanentlyFailed => Some(Health::Down),
        };
        let before = match health {
            Some(health) => self.unwell.insert(node, health),
            None => self.unwell.remove(&node),
        };
        if before != health {
            self.effects.push_back(Effect::Unwell(self.unwell.clone()));
        }
    }
}
