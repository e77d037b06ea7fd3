//! [`Target`]: the databases in Ringwood that an import owns.
//!
//! A transaction uses one database, so each has its own position, in the key [`POSITION_KEY`]. The *home*
//! database is written last. The stream resumes at its position, and the other databases skip the
//! commands that they already have. The connection names the [term](super::standbys) of the selected database.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use ringwood_api::json::{NamespaceRole, RoleReply, TermId};
use ringwood_redis::migration::Response;
use ringwood_redis::session::Database;
use serde::{Deserialize, Serialize};

use super::Job;
use super::standbys::{POSITION_KEY, as_import};
use super::status::Status;
use crate::import_export::redis::redis_connection::{Connection, Endpoint, words};
use crate::import_export::remote::Broken;

/// A point in the replication stream of a source.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Position {
    /// The address of the first source. It identifies the import, which may continue from another server.
    pub(super) source: String,
    /// The id of the source's history. `None` until the snapshot is loaded.
    pub(super) history: Option<String>,
    /// That id while the snapshot is being loaded.
    pub(super) loading: Option<String>,
    pub(super) offset: u64,
    /// The database that the stream has selected.
    pub(super) selected: u64,
}

pub(super) struct Target {
    connection: Connection,
    /// The namespace of the only database, if the user has chosen one.
    namespace: Option<String>,
    selected: Option<u64>,
    /// The term in which each database is used. That of a database which this run does not hold serves only reads.
    terms: BTreeMap<u64, TermId>,
    replaces: bool,
    /// The [`Position::source`] of this import.
    pub(super) origin: String,
    pub(super) home: u64,
    /// The databases that have a position.
    pub(super) owned: BTreeSet<u64>,
    /// The roles of those among them that an earlier run has left, and that this run has not taken yet.
    pub(super) inherited: BTreeMap<u64, RoleReply>,
}

impl Target {
    pub(super) fn open(job: &mut Job<'_>) -> Result<Self> {
        let connection =
            Endpoint::of_ringwood(job.client, job.args.listener.as_deref())?.connect()?;
        let (only, namespace) = (
            job.args.options.database,
            job.client.chosen_namespace().map(str::to_owned),
        );
        let mut target = Self {
            connection,
            namespace,
            selected: None,
            terms: BTreeMap::new(),
            replaces: job.args.replace,
            origin: job.source.address(),
            home: only.unwrap_or(0),
            owned: BTreeSet::new(),
            inherited: BTreeMap::new(),
        };
        let mut databases = BTreeSet::from([target.home]);
        if only.is_none() {
            let numbers = job
                .client
                .namespaces(usize::MAX)?
                .into_iter()
                .filter_map(|one| Database::number_of(&one.name));
            databases.extend(numbers.map(|number| u64::from(number.unsigned_abs())));
        }
        // ORDER: the home database has the lowest number, so it supplies the origin first.
        for database in databases {
            target.inspect(job, database)?;
        }
        Ok(target)
    }

    /// Finds out whether the import owns `database`. A promoted database is the application's, whatever
    /// keys it has.
    fn inspect(&mut self, job: &Job<'_>, database: u64) -> Result<()> {
        let mut inherited = None;
        if let Some(term) = job.standbys.term(database) {
            self.use_term(database, term);
        } else {
            inherited = job
                .standbys
                .role(database)?
                .filter(|seen| as_import(&seen.role).is_some());
            let Some(seen) = &inherited else {
                return Ok(());
            };
            self.use_term(database, &seen.current);
        }
        let Some(stored) = self.position(database)? else {
            return Ok(());
        };
        if database == self.home && (stored.history.is_some() || stored.loading.is_some()) {
            self.origin.clone_from(&stored.source);
        }
        if stored.source == self.origin {
            self.owned.insert(database);
            self.inherited
                .extend(inherited.map(|seen| (database, seen)));
        }
        Ok(())
    }

    /// Names `term` in all further commands for `database`.
    pub(super) fn use_term(&mut self, database: u64, term: &TermId) {
        self.terms.insert(database, term.clone());
        self.selected = None;
    }

    /// Returns the argument of `SELECT` for `database`.
    pub(super) fn name(&self, database: u64) -> String {
        (self.namespace.clone()).unwrap_or_else(|| database.to_string())
    }

    /// Returns the connection, with `database` selected.
    pub(super) fn in_database(&mut self, database: u64) -> Result<&mut Connection> {
        if self.selected.take() != Some(database) {
            let term = self.terms.get(&database);
            let term =
                term.with_context(|| format!("the import has not taken database {database}"))?;
            let name = self.name(database);
            self.connection.select(&name, term)?;
        }
        self.selected = Some(database);
        Ok(&mut self.connection)
    }

    pub(super) fn position(&mut self, database: u64) -> Result<Option<Position>> {
        let stored = self.in_database(database)?.call(&["get", POSITION_KEY])?;
        Ok(stored
            .bytes()
            .and_then(|json| serde_json::from_slice(json).ok()))
    }

    /// Checks that `source` has every write of the unfinished copy, whose home database is at `stored`.
    pub(super) fn check_continues(&mut self, stored: &Position, source: &Status) -> Result<()> {
        // INVARIANT follow-4
        let Some(history) = stored.history.as_ref().or(stored.loading.as_ref()) else {
            return Ok(());
        };
        let mut offset = stored.offset;
        if stored.history.is_some() {
            // The other databases can be one batch ahead.
            for database in self.owned.clone() {
                offset = offset.max(self.position(database)?.map_or(0, |one| one.offset));
            }
        }
        let reason = match source.reach(history) {
            Some(reach) if reach >= offset => return Ok(()),
            Some(_) if source.is("master_replid", history) => {
                bail!(Broken(
                    "the source is behind the copy; wait until it has caught up".to_owned()
                ))
            }
            Some(reach) => format!(
                "the source lacks the last {} bytes of the commands that Ringwood has applied",
                offset - reach
            ),
            None => format!(
                "the source does not continue the data that was copied from {}; it may have restarted, \
                 or have had no replica for longer than its repl-backlog-ttl",
                self.origin
            ),
        };
        let state = match stored.history {
            Some(_) => "is unchanged, but its latest writes may not have been compared",
            None => "is incomplete, because only a part of the snapshot was loaded",
        };
        bail!(
            "{reason}. The copy in Ringwood {state}. If another server has taken over, run the import \
             with its URL. To keep the copy as it is, run `ringwood namespace promote` for \
             each database. To replace it with the source's data, pass --start-over"
        )
    }

    /// Checks that the import may delete the keys of `database`, which has the role that was `seen`.
    pub(super) fn check_free(&mut self, database: u64, seen: &RoleReply) -> Result<()> {
        // INVARIANT follow-2
        if self.replaces || self.owned.contains(&database) {
            return Ok(());
        }
        ensure!(
            seen.role == NamespaceRole::Primary || as_import(&seen.role).is_some(),
            "another command feeds database {database} in Ringwood, or is switching it; --replace ends \
             that, and deletes its keys"
        );
        self.use_term(database, &seen.current);
        ensure!(
            self.in_database(database)?.call(&["dbsize"])? == Response::Integer(0),
            "database {database} in Ringwood already has keys; --replace deletes them"
        );
        Ok(())
    }

    /// Empties `database`, which this run holds, and gives it a `position`.
    pub(super) fn reset(&mut self, database: u64, position: &Position) -> Result<()> {
        let is_empty = self.in_database(database)?.call(&["dbsize"])? == Response::Integer(0);
        let flush = (!is_empty).then(|| words(&["flushdb"]));
        let mut taken = self.commit(flush, position)?;
        // A large namespace that keeps versions can only be flushed outside a transaction.
        if (taken.as_ref()).is_err_and(|error| error.contains("TRANSACTION_TOO_LARGE")) {
            self.in_database(database)?.call(&["flushdb"])?;
            taken = self.commit([], position)?;
        }
        if let Err(error) = taken {
            bail!("cannot take over database {database}: {error}");
        }
        self.owned.insert(database);
        Ok(())
    }

    /// Starts a transaction in `database`, and returns the offset that the database has reached.
    pub(super) fn begin(&mut self, database: u64) -> Result<u64> {
        // INVARIANT follow-1: a delayed transaction of an earlier connection fails this one, or itself.
        self.in_database(database)?.call(&["watch", POSITION_KEY])?;
        let about =
            || format!("database {database} has lost {POSITION_KEY}; start again with --replace");
        Ok(self.position(database)?.with_context(about)?.offset)
    }

    /// Runs `commands` and stores `position`, atomically. Returns their replies, or the error with which
    /// the whole transaction was refused. A further, last reply is 1 if the database has a default TTL.
    pub(super) fn commit(
        &mut self,
        commands: impl IntoIterator<Item = Vec<Bytes>>,
        position: &Position,
    ) -> Result<Result<Vec<Response>, String>> {
        // The namespace may have a default TTL.
        let store = [
            words(&["set", POSITION_KEY, &serde_json::to_string(position)?]),
            words(&["persist", POSITION_KEY]),
        ];
        match self
            .connection
            .transaction(commands.into_iter().chain(store))?
        {
            Response::Array(replies) => Ok(Ok(replies)),
            Response::Error(text) => Ok(Err(text)),
            _ => Err(Broken("another connection has moved the position".to_owned()).into()),
        }
    }
}
