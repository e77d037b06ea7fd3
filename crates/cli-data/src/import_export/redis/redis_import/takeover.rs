//! Takes over the databases in Ringwood: makes each a standby, and then empties it.
//!
//! A database is checked for keys twice. The first check refuses it without disturbing its clients. The
//! second one follows the fence, and finds the writes that were acknowledged in between.

use anyhow::{Context, Result};
use ringwood_api::json::{NamespaceRole, RoleReply};

use super::Job;
use super::standbys::as_import;
use super::target::{Position, Target};
use crate::import_export::redis::redis_connection::Endpoint;

/// Creates the namespace of `database` unless it exists, and checks that it is strong.
pub(super) fn create(job: &Job<'_>, database: u64) -> Result<()> {
    // The listener creates a numbered database at its first use, also with a writer's token.
    if job.client.chosen_namespace().is_none() && job.standbys.role(database)?.is_none() {
        let mut listener =
            Endpoint::of_ringwood(job.client, job.args.listener.as_deref())?.connect()?;
        listener.call(&["select", &database.to_string()])?;
        listener.call(&["dbsize"])?;
    }
    job.importer.create(database).map(drop)
}

/// Checks that the import may delete the keys of `database`.
pub(super) fn check_free(job: &Job<'_>, target: &mut Target, database: u64) -> Result<()> {
    if job.standbys.term(database).is_some() {
        return Ok(());
    }
    let seen = job.standbys.role(database)?;
    seen.map_or(Ok(()), |seen| target.check_free(database, &seen))
}

/// Takes the databases that an earlier run has left. That ends the run, if it is still alive.
pub(super) fn inherit(job: &mut Job<'_>, target: &mut Target) -> Result<()> {
    while let Some((database, seen)) = target.inherited.pop_first() {
        let is_loading = as_import(&seen.role).is_some_and(|following| following.is_loading);
        let term = job.standbys.take(database, &seen, is_loading)?;
        job.standbys.hold(database, term);
    }
    use_terms(job, target);
    Ok(())
}

/// Makes `database` a standby unless this run holds it, empties it, and gives it a `position`.
pub(super) fn reset(
    job: &mut Job<'_>,
    target: &mut Target,
    database: u64,
    position: &Position,
) -> Result<()> {
    if job.standbys.term(database).is_none() {
        let is_loading = position.history.is_none();
        take(job, target, database, is_loading)?;
    }
    target.reset(database, position)
}

/// Makes all held databases refuse or serve the reads of other clients.
pub(super) fn set_loading(job: &mut Job<'_>, target: &mut Target, is_loading: bool) -> Result<()> {
    job.standbys.set_loading(is_loading)?;
    use_terms(job, target);
    Ok(())
}

fn take(job: &mut Job<'_>, target: &mut Target, database: u64, is_loading: bool) -> Result<()> {
    create(job, database)?;
    let seen = job.standbys.role(database)?;
    let seen = seen.with_context(|| format!("database {database} in Ringwood has been dropped"))?;
    target.check_free(database, &seen)?;
    let term = job.standbys.take(database, &seen, is_loading)?;
    let fenced = RoleReply {
        current: term.id().clone(),
        role: seen.role.clone(),
    };
    if let Err(refusal) = target.check_free(database, &fenced) {
        if seen.role == NamespaceRole::Primary {
            term.finish()?;
        }
        return Err(refusal);
    }
    job.standbys.hold(database, term);
    use_terms(job, target);
    Ok(())
}

/// Passes the present terms to both writers of the import.
fn use_terms(job: &mut Job<'_>, target: &mut Target) {
    for (database, term) in job.standbys.terms() {
        target.use_term(database, term);
        job.importer.use_term(database, term);
    }
}
