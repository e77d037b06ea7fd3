//! Starts a [`Link`]: decides between resuming and a new copy, and takes the destination's term.

use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use ringwood_api::error::Code;
use ringwood_api::json::{Feeder, Following, NamespaceRole, PositionBody, RoleReply};
use ringwood_cli_core::outcome::UsageError;

use super::collections::Collections;
use super::link::{Link, has_code};
use super::position::{self, Doubt, POSITION, Position, Stored, THIS_PROCESS};
use super::receipt::{Receipt, Written};
use super::side::{Kind, Side};
use super::{cycle, fit, policy};
use crate::import_export::term::{Term, command_of, read_role, refusal};

/// The advice for a destination whose source has changed. The source may have lost its keys.
pub(super) const CHECK_THE_SOURCE: &str = "check the source first, because the destination may have the \
    last copy of its keys, and `ringwood namespace promote --force` makes that copy writable; a mirror \
    with --replace instead makes the destination equal to the source, even if the source is empty";
const OVERWRITE: &str = "check the order of the arguments; --replace overwrites the destination, and \
    deletes its keys that the source lacks";

/// The way in which a link starts.
enum Plan {
    Resume(Box<Stored>),
    /// A new copy.
    Copy {
        is_empty: bool,
    },
}

impl Link {
    /// Makes the destination a standby of the source, and ends its previous feeder.
    ///
    /// # Errors
    /// Before any change, if the destination has other keys than those of the source, or has been
    /// promoted, or if the link would close a cycle.
    pub(crate) fn start(&mut self) -> Result<()> {
        let seen = read_role(&self.destination.client, &self.destination.retry)?;
        // INVARIANT mirror-6: the destination may have been promoted while this command waited for its source.
        let first_term = self.options.first_term.as_ref();
        if seen.role == NamespaceRole::Primary
            && first_term.is_some_and(|first| *first != seen.current)
        {
            self.options.replace = false;
        }
        if self.is_whole() && matches!(seen.role, NamespaceRole::Standby(_)) {
            // A standby that is loading serves only the requests that name its term.
            self.destination.client = self.destination.client.with_term(&seen.current)?;
        }
        if let Err(cycle) = cycle::check(&self.source, &self.destination, &self.options.prefix) {
            // After a planned switch, the remedy for a cycle would undo the switch.
            let position = Stored::read(&self.destination, "")?.position;
            let promotion = (self.find_promotion(&seen, position.as_ref()))
                .filter(|_| has_code(&cycle, Code::NamespaceIsStandby));
            return Err(promotion.unwrap_or(cycle));
        }
        let plan = self.plan(&seen);
        self.destination.client = self.destination.without_term()?;
        let plan = plan?;
        self.take_destination(&seen, &plan)?;
        let started = match plan {
            Plan::Resume(stored) => self.resume(*stored),
            Plan::Copy { is_empty } => self.begin_copy(&seen, is_empty),
        };
        // INVARIANT mirror-5: of two opposite mirrors that start at once, at least one sees the other now.
        let started = started.and_then(|()| self.check_surroundings());
        if let (Err(error), Some(term)) = (&started, &self.term)
            && seen.role == NamespaceRole::Primary
            && (has_code(error, Code::NamespaceIsStandby)
                || has_code(error, Code::NamespaceNotEmpty))
        {
            term.finish()?;
            self.destination.client = self.destination.without_term()?;
        }
        started
    }

    /// Returns the position of the mirror that is feeding the destination, if one is.
    pub(super) fn find_running(&self) -> Result<Option<Position>> {
        let seen = read_role(&self.destination.client, &self.destination.retry)?;
        if !matches!(seen.role, NamespaceRole::Standby(_)) {
            return Ok(None);
        }
        Ok(Stored::read(&self.destination, "")?.live())
    }

    /// Returns the role of a standby of the `source`.
    pub(super) fn following(source: &Side, feeder: Feeder, is_loading: bool) -> Following {
        Following {
            feeder,
            urls: source.client.bases().to_vec(),
            namespace: Some(source.name().to_owned()),
            uid: source.uid.clone(),
            is_loading,
        }
    }

    fn plan(&self, seen: &RoleReply) -> Result<Plan> {
        self.check_role(seen)?;
        let mut stored = Stored::read(&self.destination, &self.options.prefix)?;
        // INVARIANT mirror-3: a copy of a data directory or a change of mode can leave a foreign position.
        (stored.position).take_if(|position| {
            position.destination_uid != seen.current.uid || position.feeder != self.options.feeder
        });
        let is_empty = (self.destination.is_empty()).context("cannot read the destination")?;
        let is_guarded = matches!(seen.role, NamespaceRole::Standby(_));
        let promotion = self.find_promotion(seen, stored.position.as_ref());
        let is_promoted = promotion.is_some();
        let obstacle = match promotion {
            Some(error) => Some(error),
            None => self.find_obstacle(seen, stored.position.as_ref())?,
        };
        let may_replace = self.options.replace && !(is_promoted && self.options.is_restart);
        match obstacle {
            // Other clients may have emptied a destination that is no standby.
            None if stored.position.is_some() && (is_guarded || !is_empty) => {
                return Ok(Plan::Resume(Box::new(stored)));
            }
            Some(error) if !may_replace && (is_promoted || !is_empty) => {
                return Err(error);
            }
            _ => {}
        }
        if !self.options.is_single_copy {
            (self.source.peek_feed(None)).context("cannot read the changes of the source")?;
            self.refuse_gaps()?;
        }
        fit::check_keys(&self.source, &self.destination, self.options.feeder)?;
        Ok(Plan::Copy { is_empty })
    }

    /// Refuses a destination that another kind of command is writing or switching.
    fn check_role(&self, seen: &RoleReply) -> Result<()> {
        let name = self.destination.name();
        match &seen.role {
            NamespaceRole::Primary => Ok(()),
            NamespaceRole::Stopped { .. } => Err(refusal(
                Code::WritesStopped,
                format!(
                    "the destination {name} is being switched to a standby; nothing was changed"
                ),
                "check the order of the arguments",
            )),
            NamespaceRole::Standby(following) => {
                let is_ours = following.feeder == self.options.feeder;
                if self.is_whole() && (is_ours || self.options.replace) {
                    return Ok(());
                }
                let feeder = command_of(following.feeder);
                Err(refusal(
                    Code::NamespaceIsStandby,
                    format!(
                        "the destination {name} is a standby that {feeder} feeds; nothing was changed"
                    ),
                    "choose another destination, or end that with `ringwood namespace promote`",
                ))
            }
        }
    }

    /// INVARIANT mirror-6: returns the error for a destination that a mirror has fed until a promotion.
    fn find_promotion(
        &self,
        seen: &RoleReply,
        position: Option<&Position>,
    ) -> Option<anyhow::Error> {
        let is_primary = self.is_whole() && seen.role == NamespaceRole::Primary;
        let is_released = position?.released == Some(seen.current.term);
        if !is_primary || is_released && !self.options.is_restart {
            return None;
        }
        Some(refusal(
            Code::TermEnded,
            format!(
                "the destination {} has been promoted, and takes the writes of its own clients; nothing \
                 was changed",
                self.destination.name()
            ),
            "stop this mirror for good, and mirror in the other direction; --replace would discard all \
             writes since the promotion",
        ))
    }

    /// Returns the reason why the destination's keys do not continue the source's history, if there is one.
    fn find_obstacle(
        &self,
        seen: &RoleReply,
        position: Option<&Position>,
    ) -> Result<Option<anyhow::Error>> {
        let name = self.destination.name();
        let refuse = |what: String, help| {
            let message = format!("the destination {name} {what}; nothing was changed");
            Ok(Some(refusal(Code::NamespaceNotEmpty, message, help)))
        };
        let (followed, uid) = match (&seen.role, position) {
            (NamespaceRole::Standby(following), _) => {
                (following.namespace.as_deref(), &following.uid)
            }
            (_, Some(position)) => (Some(&*position.source), &position.source_uid),
            (_, None) => return refuse("has keys, and follows no source".to_owned(), OVERWRITE),
        };
        if followed != Some(self.source.name()) {
            let followed = followed.unwrap_or("another system");
            return refuse(format!("is a copy of {followed}"), OVERWRITE);
        }
        let uids = [uid]
            .into_iter()
            .chain(position.map(|position| &position.source_uid));
        if uids
            .flatten()
            .any(|uid| self.source.uid.as_ref().is_some_and(|own| own != uid))
        {
            let what = format!(
                "is a copy of another namespace with the name {}: the source is in another cluster, or \
                 has been restored, created again or given another mode",
                self.source.name()
            );
            return refuse(what, CHECK_THE_SOURCE);
        }
        let Some(position) = position else {
            // A standby that is loading has no complete copy to lose.
            return match &seen.role {
                NamespaceRole::Standby(following) if following.is_loading => Ok(None),
                _ => refuse(
                    "has no position, because it has lost data or a command was interrupted"
                        .to_owned(),
                    CHECK_THE_SOURCE,
                ),
            };
        };
        if position.cursor.is_none() && self.options.is_single_copy {
            return Ok(None);
        }
        // The feed also detects lost data, which leaves the uid unchanged.
        match self.source.peek_feed(position.cursor.clone()) {
            Ok(_) => Ok(None),
            Err(error) if error.is(Code::ChangesNotKept) && self.options.is_single_copy => Ok(None),
            Err(error) => match self.explain_feed(error) {
                error if is_end_of_feed(&error) => Ok(Some(error)),
                error => Err(error),
            },
        }
    }

    /// Refuses to begin a standby that could not take over.
    fn refuse_gaps(&self) -> Result<()> {
        if self.options.is_switch || !self.reports_gaps() {
            return Ok(());
        }
        let (source, destination) = (&self.source.policy, &self.destination.policy);
        let gaps = match self.options.is_one_of_all {
            true => policy::fixed_gaps(source, destination),
            false => policy::gaps(source, destination),
        };
        if gaps.is_empty() {
            return Ok(());
        }
        let message = format!("{}; nothing was changed", policy::describe_gaps(&gaps));
        let remedy = match self.destination.client.chosen_namespace() {
            Some(_) => "correct the destination, or drop it so that the mirror creates it",
            None => {
                "correct the destination; to change the mode of a standby, first run `ringwood namespace \
                 promote default --force`"
            }
        };
        let help = format!("{remedy}; to accept this, add --allow-loss policy");
        Err(UsageError::new(message).with_help(help).into())
    }

    fn take_destination(&mut self, seen: &RoleReply, plan: &Plan) -> Result<()> {
        if !self.is_whole() {
            return Ok(());
        }
        let was_loading = matches!(&seen.role, NamespaceRole::Standby(old) if old.is_loading);
        let is_loading = was_loading || matches!(plan, Plan::Copy { is_empty: true });
        let to = &mut self.destination;
        if matches!(plan, Plan::Copy { .. }) && seen.current.term > 0 {
            // ORDER: after a crash, the position of an earlier copy must not pass for that of this one.
            to.client = to.client.with_term(&seen.current)?;
            position::store(to, POSITION, &PositionBody::default())?;
        }
        let following = Self::following(&self.source, self.options.feeder, is_loading);
        let term = Term::take(&to.client, &to.retry, seen, following)?;
        to.client = term.client().clone();
        self.term = Some(term);
        Ok(())
    }

    fn resume(&mut self, planned: Stored) -> Result<()> {
        // The previous feeder may have advanced until it lost its term.
        let latest = Stored::read(&self.destination, &self.options.prefix)?;
        let stored = if latest.position.is_some() {
            latest
        } else {
            planned
        };
        // A mirror that keeps restarting without progress must not reset the reported lag.
        self.status.lag = (stored.lag_ms).map(|lag| (Duration::from_millis(lag), Instant::now()));
        self.position = stored.position.unwrap_or_default();
        self.collections = Collections::default();
        let was_released = self.position.released.take().is_some();
        // INVARIANT mirror-2: other clients may have written a destination that was no standby.
        let was_guarded = self.is_whole() && !was_released;
        let position = &mut self.position;
        let owns_all_keys = position.may_delete && was_guarded;
        position.may_delete = owns_all_keys || self.options.replace;
        let in_flight = match position.needs_comparison {
            true => Doubt::Anywhere,
            false => position.next_keys(),
        };
        if self.options.is_single_copy {
            // This copy overtakes the feed, so a later `--follow` must not continue from its cursor.
            position.cursor = None;
            position.doubt = position.doubt.take().map(|_| Doubt::Anywhere);
        } else {
            position.last_key = None;
            position.needs_comparison |= position.cursor.is_none();
            position.needs_comparison |= self.options.replace && !owns_all_keys;
        }
        // A mirror with a prefix reads its own position before each further store.
        self.saved.0 = self.is_whole().then_some(stored.serial);
        self.sign()?;
        if !was_released || self.position.doubt.is_some() {
            self.fence_predecessor(in_flight)?;
        }
        Ok(())
    }

    fn begin_copy(&mut self, seen: &RoleReply, mut is_empty: bool) -> Result<()> {
        self.position = Position::new(&self.source, &seen.current.uid);
        self.collections = Collections::default();
        let was_primary = seen.role == NamespaceRole::Primary;
        if self.is_whole() {
            let unconfirmed = self.fence()?;
            if is_empty && !self.destination.is_empty()? {
                is_empty = false;
                if was_primary && !self.options.replace {
                    let name = self.destination.name();
                    let message = format!("another client is writing the destination {name}");
                    return Err(refusal(Code::NamespaceNotEmpty, message, OVERWRITE));
                }
            }
            if !unconfirmed.is_empty() && !(is_empty && was_primary) {
                self.position.add_doubt(Doubt::Anywhere);
            }
        }
        self.position.may_delete = true;
        self.position.needs_comparison = !is_empty && !self.options.is_single_copy;
        if is_empty && self.is_whole() && self.position.doubt.is_none() {
            let has_contexts = matches!(self.destination.kind(), Kind::Siblings | Kind::Sets);
            self.written = has_contexts.then(Written::new);
            self.receipt = self
                .options
                .is_single_copy
                .then(|| Receipt::begin(&self.source));
        }
        self.sign()
    }

    /// Stores the position in the name of this process.
    fn sign(&mut self) -> Result<()> {
        self.position.holder.clone_from(&THIS_PROCESS);
        self.position.feeder = self.options.feeder;
        self.position.is_switch = self.options.is_switch;
        self.position.source_uid = self.source.uid.clone().or(self.position.source_uid.take());
        self.save()
    }
}

/// Returns whether `error` says that the source cannot continue a cursor.
pub(super) fn is_end_of_feed(error: &anyhow::Error) -> bool {
    has_code(error, Code::ChangesExpired) || has_code(error, Code::ChangesReset)
}
