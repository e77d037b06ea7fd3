//! [`Standbys`]: the terms in which an import writes its databases.
//!
//! Each database is a standby from the import's first change until its end, so it refuses the writes of
//! other clients. It also refuses their reads while a snapshot is being loaded.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use ringwood_api::error::Code;
use ringwood_api::json::{Feeder, Following, NamespaceRole, RoleReply, TermId};
use ringwood_cli_core::client::{Client, ClientError};
use ringwood_cli_core::retry::Retry;
use ringwood_client::blocking::Wait;
use ringwood_redis::session::Database;

use crate::import_export::term::heartbeat::Heartbeat;
use crate::import_export::term::{self, Term};

/// The key in which each database stores its position in the replication stream.
pub(super) const POSITION_KEY: &str = "ringwood:import";

pub(super) struct Standbys<'a> {
    client: &'a Client,
    retry: Arc<Retry>,
    /// The URL of the source, without credentials.
    source: String,
    /// INVARIANT follow-5: a term stays here after it has ended, so its database is never taken again.
    held: BTreeMap<u64, Term>,
    heartbeat: Heartbeat,
}

impl<'a> Standbys<'a> {
    pub(super) fn new(client: &'a Client, retry: Retry, source: String) -> Self {
        Self {
            client,
            retry: Arc::new(retry),
            source,
            held: BTreeMap::new(),
            heartbeat: Heartbeat::default(),
        }
    }

    /// Returns the term that this run holds for `database`.
    pub(super) fn term(&self, database: u64) -> Option<&TermId> {
        self.held.get(&database).map(Term::id)
    }

    /// Returns all databases that this run holds, with their terms.
    pub(super) fn terms(&self) -> impl Iterator<Item = (u64, &TermId)> {
        self.held
            .iter()
            .map(|(&database, term)| (database, term.id()))
    }

    /// Returns the present role of `database`, or `None` if its namespace does not exist.
    pub(super) fn role(&self, database: u64) -> Result<Option<RoleReply>> {
        let is_missing = |error: &anyhow::Error| {
            let cause = error.downcast_ref::<ClientError>();
            cause.is_some_and(|cause| cause.is(Code::NamespaceNotFound))
        };
        match term::read_role(&self.client_of(database)?, &self.retry) {
            Err(error) if is_missing(&error) => Ok(None),
            role => role.map(Some),
        }
    }

    /// Makes `database` a standby, if its role is still the one that was `seen`, and waits for the writes
    /// of its previous clients or feeder. The caller then passes the term to [`Self::hold`], or finishes it.
    pub(super) fn take(&self, database: u64, seen: &RoleReply, is_loading: bool) -> Result<Term> {
        debug_assert!(!self.held.contains_key(&database), "follow-5");
        let following = Following {
            feeder: Feeder::RedisImport,
            urls: vec![self.source.clone()],
            is_loading,
            ..Following::default()
        };
        let term = Term::take(&self.client_of(database)?, &self.retry, seen, following)?;
        term.fence()?;
        Ok(term)
    }

    pub(super) fn hold(&mut self, database: u64, term: Term) {
        self.held.insert(database, term);
    }

    /// Makes all held databases refuse or serve the reads of other clients. That may change their terms.
    pub(super) fn set_loading(&mut self, is_loading: bool) -> Result<()> {
        for term in self.held.values_mut() {
            if term.is_loading() != is_loading {
                term.set_loading(is_loading)?;
                self.heartbeat = Heartbeat::default();
            }
        }
        Ok(())
    }

    /// Reports the `lag` of all held databases, if a report is due. It is `None` while a snapshot is loaded.
    pub(super) fn report(&mut self, lag: Option<Duration>) -> Result<()> {
        self.heartbeat.beat(self.held.values(), lag)
    }

    /// Makes all held databases ordinary namespaces.
    pub(super) fn release(&mut self) -> Result<()> {
        while let Some(mut entry) = self.held.first_entry() {
            let term = entry.get_mut();
            // The new term lets the fence cover the attempts of this run whose responses were lost.
            term.renew()?;
            end_redis_import(term)?;
            term.finish()?;
            entry.remove();
        }
        Ok(())
    }

    /// Replaces the `error` of a run with its cause, if a term has ended. Also returns the namespaces
    /// that remain standbys.
    pub(super) fn explain(&self, mut error: anyhow::Error) -> (anyhow::Error, Vec<&str>) {
        let once = Retry::for_at_most(Duration::ZERO);
        let (mut remaining, mut is_explained) = (Vec::new(), false);
        for term in self.held.values() {
            match term::read_role(term.client(), &once) {
                Ok(present) if present.current == *term.id() => remaining.push(term),
                Ok(_) if is_explained => {}
                Ok(_) => {
                    error = term::explain_end(term.client(), &once, error);
                    is_explained = true;
                }
                // The server is unavailable, so further requests would only delay the exit.
                Err(_) => {
                    remaining = self.held.values().collect();
                    break;
                }
            }
        }
        let names = remaining.into_iter().map(|term| term.client().namespace());
        (error, names.collect())
    }

    fn client_of(&self, database: u64) -> Result<Client> {
        let numbered = Database::parse(database.to_string().as_bytes())?;
        let chosen = self.client.chosen_namespace();
        let name = chosen.unwrap_or(numbered.namespace());
        Ok(self.client.in_namespace(name)?)
    }
}

/// Returns the state of a standby that a Redis import feeds, or has fed.
pub(super) fn as_import(role: &NamespaceRole) -> Option<&Following> {
    match role {
        NamespaceRole::Standby(following) if following.feeder == Feeder::RedisImport => {
            Some(following)
        }
        _ => None,
    }
}

/// Prepares the standby of a Redis import for its promotion. `term` must be later than the import's writes.
/// It waits for those writes, and deletes the key that holds the import's position.
///
/// # Errors
/// `TERM_ENDED` if another command has changed the role, or any failure of a request.
pub fn end_redis_import(term: &Term) -> Result<()> {
    term.fence()?;
    let data = term.client().data_without_options();
    let deleted = term.retry().run(|| data.delete(POSITION_KEY).wait());
    deleted
        .map(drop)
        .with_context(|| format!("cannot delete the key {POSITION_KEY}"))
}
