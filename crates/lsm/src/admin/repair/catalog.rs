//! The first step of a repair: recovers as much of the manifest state as possible.

use crate::admin::verify::{corruption_of, levels_are_valid};
use crate::error::{Corruption, CorruptionKind, Error, Result};
use crate::files::{self, CURRENT, FileKind, FileNumber};
use crate::manifest::{Manifest, State};
use crate::recovery;

use super::{Quarantined, RepairContext};

/// The manifest state that was recovered before any table is read.
pub(super) struct Catalog {
    pub(super) state: State,
    /// Whether `state` is the store's latest state. Otherwise it is an earlier state, possibly
    /// empty.
    pub(super) is_trusted: bool,
}

/// Reads the current manifest, or falls back to any other readable manifest.
pub(super) fn read(context: &mut RepairContext<'_>) -> Result<Catalog> {
    let path = &context.options.path;
    let catalog = match Manifest::read(&*context.disk, path) {
        Ok(reading) => {
            context.report.healed = reading.damage;
            Catalog {
                state: reading.state,
                is_trusted: true,
            }
        }
        Err(error @ (Error::NotFound { .. } | Error::UnsupportedFormat { .. })) => {
            return Err(error);
        }
        Err(error) => {
            let damage = corruption_of(error)?;
            context.problem(damage);
            from_any_manifest(context)?
        }
    };
    let catalog = check_is_latest(context, catalog)?;
    context.report.manifest_rebuilt = !catalog.is_trusted;
    if !catalog.is_trusted {
        quarantine_manifests(context)?;
    }
    Ok(catalog)
}

/// Uses the newest manifest if it is intact, and otherwise the newest one that lists a keyspace.
fn from_any_manifest(context: &mut RepairContext<'_>) -> Result<Catalog> {
    quarantine_manifests(context)?;
    let mut hint = None;
    for (place, number) in manifests(context)?.into_iter().rev().enumerate() {
        let path = files::manifest_path(&context.options.path, number);
        let (state, damage) = match Manifest::salvage(&*context.disk, &path) {
            Err(error @ Error::UnsupportedFormat { .. }) => return Err(error),
            Err(error) => (State::default(), Some(corruption_of(error)?)),
            Ok(read) => read,
        };
        match damage {
            None if place == 0 && !is_superseded(context, number) => {
                return Ok(Catalog {
                    state,
                    is_trusted: true,
                });
            }
            None => {}
            Some(damage) => context.problem(damage),
        }
        if !state.keyspaces.is_empty() {
            hint.get_or_insert(state);
        }
    }
    Ok(Catalog {
        state: hint.unwrap_or_default(),
        is_trusted: false,
    })
}

/// Whether a newer manifest was current and has been reported as missing.
fn is_superseded(context: &RepairContext<'_>, number: FileNumber) -> bool {
    context.report.problems.iter().any(|damage| {
        let name = damage.file.file_name().unwrap_or_default();
        let kind = FileKind::parse(&name.to_string_lossy());
        matches!(kind, Some(FileKind::Manifest(in_force)) if in_force > number)
    })
}

/// Marks the catalog as untrusted if there is evidence that it is not the latest state.
fn check_is_latest(context: &mut RepairContext<'_>, mut catalog: Catalog) -> Result<Catalog> {
    let (disk, options) = (&*context.disk, context.options);
    let unlisted = recovery::unlisted_logs(disk, options, &catalog.state)?;
    let is_sound = catalog
        .state
        .keyspaces
        .values()
        .all(|one| levels_are_valid(one));
    if catalog.is_trusted && !unlisted.is_empty() {
        let current = options.file(CURRENT);
        context.problem(Corruption::new(&current, 0, CorruptionKind::MissingRecord));
        catalog.is_trusted = false;
    } else if catalog.is_trusted && !is_sound {
        let current = options.file(CURRENT);
        context.problem(Corruption::new(&current, 0, CorruptionKind::Order));
        catalog.is_trusted = false;
    }
    Ok(catalog)
}

fn manifests(context: &RepairContext<'_>) -> Result<Vec<FileNumber>> {
    let path = &context.options.path;
    let names = context
        .disk
        .read_dir(path)
        .map_err(|error| Error::io("list", path, error))?;
    let mut numbers: Vec<_> = names
        .iter()
        .filter_map(|entry| match FileKind::parse(&entry.name) {
            Some(FileKind::Manifest(number)) => Some(number),
            _ => None,
        })
        .collect();
    numbers.sort_unstable();
    Ok(numbers)
}

fn quarantine_manifests(context: &mut RepairContext<'_>) -> Result<()> {
    let directory = &context.options.path;
    let manifests = manifests(context)?.into_iter();
    let paths = manifests.map(|number| files::manifest_path(directory, number));
    for path in paths.chain([context.options.file(CURRENT)]) {
        let quarantined = Quarantined { path, link: false };
        if !context.quarantine.contains(&quarantined) {
            context.quarantine.push(quarantined);
        }
    }
    Ok(())
}
