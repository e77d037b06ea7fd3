//! [`Target`]: the databases in Ringwood that an import owns.
//!
//! A transaction uses one database, so each has its own position, in the key [`POSITION_KEY`]. The *home*
//! database is written last. The stream resumes at its position, and the other databases skip the
//! commands that they already have.

use std::collections::BTreeSet;

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use ringwood_redis::migration::Response;
use ringwood_redis::session::Database;
use serde::{Deserialize, Serialize};

use super::Job;
use super::status::Status;
use crate::import_export::redis::redis_connection::{Connection, Endpoint, words};
use crate::import_export::remote::Broken;

pub(super) const POSITION_KEY: &str = "ringwood:import";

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
    replaces: bool,
    /// The [`Position::source`] of this import.
    pub(super) origin: String,
    pub(super) home: u64,
    /// The databases that have a position.
    pub(super) owned: BTreeSet<u64>,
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
            replaces: job.args.replace,
            origin: job.source.address(),
            home: only.unwrap_or(0),
            owned: BTreeSet::new(),
        };
        // The listener creates a numbered database with a writer's token, but no other namespace.
        if target.namespace.is_some() {
            job.importer.select(target.home)?;
        }
        if let Some(stored) = target.position(target.home)?
            && (stored.history.is_some() || stored.loading.is_some())
        {
            target.origin = stored.source;
        }
        let mut databases = BTreeSet::from([target.home]);
        if only.is_none() {
            let numbers = job
                .client
                .namespaces(usize::MAX)?
                .into_iter()
                .filter_map(|one| Database::number_of(&one.name));
            databases.extend(numbers.map(|number| u64::from(number.unsigned_abs())));
        }
        for database in databases {
            if target
                .position(database)?
                .is_some_and(|stored| stored.source == target.origin)
            {
                target.owned.insert(database);
            }
        }
        Ok(target)
    }

    /// Returns the argument of `SELECT` for `database`.
    pub(super) fn name(&self, database: u64) -> String {
        (self.namespace.clone()).unwrap_or_else(|| database.to_string())
    }

    /// Returns the connection, with `database` selected.
    pub(super) fn in_database(&mut self, database: u64) -> Result<&mut Connection> {
        if self.selected.replace(database) != Some(database) {
            let name = self.name(database);
            self.connection.call(&["select", &name])?;
        }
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
             with its URL. To keep the copy as it is, delete the key {POSITION_KEY} in \
             each database. To replace it with the source's data, pass --start-over"
        )
    }

    /// Checks that the import may delete the keys of `database`.
    pub(super) fn check_free(&mut self, database: u64) -> Result<()> {
        // INVARIANT follow-2
        let is_free = self.replaces
            || self.owned.contains(&database)
            || self.in_database(database)?.call(&["dbsize"])? == Response::Integer(0);
        ensure!(
            is_free,
            "database {database} in Ringwood already has keys; --replace deletes them"
        );
        Ok(())
    }

    /// Empties `database`, and gives it a `position`.
    pub(super) fn reset(&mut self, database: u64, position: &Position) -> Result<()> {
        self.check_free(database)?;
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

    /// Removes the positions. A later import then treats the data as the application's.
    pub(super) fn release(&mut self) -> Result<()> {
        for database in self.owned.clone() {
            self.in_database(database)?.call(&["del", POSITION_KEY])?;
        }
        Ok(())
    }
}
