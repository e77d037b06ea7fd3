//! The policies of a namespace and of its copy, during and after a change of mode.
//!
//! The copy starts without the settings that would hinder the copying or its own removal. It gets them at the
//! swap, from the policy that the source has then.

use serde_json::{Map, Value};

use super::fields::Policy;
use super::row::{FieldAccess, FieldScope, PolicyField};
use super::values::{Mode, StoredRole};
use crate::error::NodeError;

impl Policy {
    /// The `keep_changes_seconds` that a source without this setting gets until the swap: six hours. A change
    /// of mode that is interrupted for longer copies all keys again.
    pub const MODE_CHANGE_WINDOW: u64 = 6 * 3600;

    /// Returns the policy of a new copy in the other mode. `source` is its [`StoredRole::Standby`] source.
    ///
    /// # Errors
    /// [`NodeError::UnsupportedPolicy`] if the clients of this namespace could not use the other mode.
    pub fn for_copy(&self, auto_split: bool, source: String) -> Result<Self, NodeError> {
        if self.conflicts.counts() || self.conflicts.has_sets() {
            return Err(NodeError::UnsupportedPolicy {
                field: "mode",
                why: "a strong namespace refuses the requests for counters and sets, so this namespace stays eventual",
            });
        }
        let copy = Self {
            auto_split,
            default_ttl: None,
            requests_per_second: None,
            bytes_max: None,
            created_by: None,
            ..self.in_other_mode().as_primary()
        };
        copy.check()?;
        Ok(copy.with_role(StoredRole::Standby {
            source,
            is_loading: true,
        }))
    }

    /// Returns the names of the settings that differ from their defaults, and that the other mode lacks.
    #[must_use]
    pub fn dropped_by_other_mode(&self) -> Vec<&'static str> {
        let usual = Self {
            mode: self.mode,
            ..Self::default()
        };
        let usual = usual.normalized().to_fields();
        let own = self.to_fields();
        let dropped = (self.mode_fields())
            .filter(|field| field.access != FieldAccess::Hidden)
            .filter(|field| own.get(field.name) != usual.get(field.name));
        dropped.map(|field| field.name).collect()
    }

    /// Returns the policies with which this source goes to the trash, and with which `copy` takes its name.
    pub(crate) fn after_swap(&self, copy: &Self) -> (Self, Self) {
        let mut source = self.clone();
        if copy.keep_changes_seconds.is_none() {
            (source.keep_changes_seconds).take_if(|window| *window == Self::MODE_CHANGE_WINDOW);
        }
        // The copy's own settings decide where its keys are.
        let successor = Self {
            shards: copy.shards,
            auto_split: copy.auto_split,
            routing: copy.routing,
            term: copy.term,
            ..source.in_other_mode()
        };
        (
            source.with_role(StoredRole::Primary),
            successor.with_role(StoredRole::Primary),
        )
    }

    fn in_other_mode(&self) -> Self {
        let mut fields = self.to_fields();
        for field in self.mode_fields() {
            fields.remove(field.name);
        }
        let shared = serde_json::from_value(Value::Object(fields));
        let shared: Self = shared.expect("every field of a policy has a default");
        let mode = match self.mode {
            Mode::Eventual => Mode::Strong,
            Mode::Strong => Mode::Eventual,
        };
        Self { mode, ..shared }.normalized()
    }

    /// Returns the fields in use that only this policy's mode has.
    fn mode_fields(&self) -> impl Iterator<Item = &'static PolicyField> {
        self.fields_in_use()
            .filter(|field| field.scope != FieldScope::All)
    }

    fn to_fields(&self) -> Map<String, Value> {
        match serde_json::json!(self) {
            Value::Object(fields) => fields,
            _ => unreachable!("a policy is a JSON object"),
        }
    }
}
