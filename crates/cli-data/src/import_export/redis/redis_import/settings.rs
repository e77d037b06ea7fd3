//! Finds the settings of the source that the databases in Ringwood lack, and the commands that set them.
//!
//! The import does not run those commands. Eviction deletes keys, the two systems count sizes differently,
//! and Redis has one limit for all databases.

use anyhow::Result;
use ringwood_redis::pubsub::EventFilter;
use ringwood_redis::session::Database;

use super::status::Status;
use super::target::Target;
use crate::import_export::redis::redis_connection::Connection;

const EVENTS: &str = "notify-keyspace-events";

/// The settings of the source.
pub(super) struct Settings {
    status: Status,
    /// `None` if the source refuses `CONFIG GET`.
    events: Option<String>,
}

impl Settings {
    pub(super) fn read(source: &mut Connection) -> Result<Self> {
        Ok(Self {
            status: Status::read(source)?,
            events: source.setting(EVENTS)?,
        })
    }

    /// Returns one warning for each missing setting of each database, and for each database that evicts.
    pub(super) fn missing(&self, target: &mut Target) -> Result<Vec<String>> {
        let mut warnings = Vec::new();
        if self.events.is_none() {
            warnings.push(format!(
                "the source refuses CONFIG GET; if it uses {EVENTS}, set that in Ringwood too"
            ));
        }
        let events = self.events.as_deref().unwrap_or_default();
        for database in target.owned.clone() {
            let name = target.name(database);
            let listener = target.in_database(database)?;
            if listener
                .setting("maxmemory-policy")?
                .is_some_and(|policy| policy != "noeviction")
            {
                warnings.push(format!(
                    "database {name} in Ringwood evicts keys, so it may lack some that were found equal"
                ));
            }
            warnings.extend(memory(&self.status, listener, &name)?);
            warnings.extend(notifications(events, listener, &name)?);
        }
        Ok(warnings)
    }
}

fn memory(source: &Status, listener: &mut Connection, database: &str) -> Result<Option<String>> {
    let limit = source.number("maxmemory").unwrap_or(0);
    let policy = source.0.field("maxmemory_policy").unwrap_or("noeviction");
    let flags = eviction_flags(policy);
    let is_set = listener.setting("maxmemory")?.as_deref() != Some("0")
        && listener
            .setting("maxmemory-policy")?
            .as_deref()
            .map(eviction_flags)
            == Some(flags);
    let database = Database::parse(database.as_bytes())?;
    Ok((limit > 0 && !is_set).then(|| {
        format!(
            "the source has maxmemory {limit} for all databases together, with the policy {policy}; \
             after the import has exited, run: \
             ringwood namespace set {} --bytes-max {limit} {flags}",
            database.namespace()
        )
    }))
}

fn eviction_flags(policy: &str) -> &'static str {
    match policy.split_once('-') {
        Some(("volatile", _)) => "--evict true --evict-volatile true",
        Some(_) => "--evict true --evict-volatile false",
        None => "--evict false --evict-volatile false",
    }
}

fn notifications(
    wanted: &str,
    listener: &mut Connection,
    database: &str,
) -> Result<Option<String>> {
    // Newer servers have further letters. The filter also keeps the command safe for a shell.
    let mut letters = wanted.to_owned();
    letters.retain(|letter| EventFilter::parse(letter.to_string().as_bytes()).is_ok());
    let present = listener.setting(EVENTS)?.unwrap_or_default();
    let [ours, theirs] = [&present, &letters].map(|text| EventFilter::parse(text.as_bytes()).ok());
    Ok((!letters.is_empty() && ours != theirs).then(|| {
        format!(
            "the source has {EVENTS} {wanted}; for the closest equivalent, run: \
             printf 'SELECT {database}\\nCONFIG SET {EVENTS} {letters}\\n' | redis-cli -u '{}'",
            listener.url
        )
    }))
}
