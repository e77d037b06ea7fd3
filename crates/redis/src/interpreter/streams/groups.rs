//! `XGROUP`, and the lookups of groups and consumers that other commands share.

use bytes::Bytes;

use super::{OpenStream, commit, ids, now, open, open_existing, shown, subcommand_syntax};
use crate::collection::stream::{Consumer, Group, NAME_LEN_MAX, NAME_TOO_LONG};
use crate::command::args::{self, Options};
use crate::command::{Id, Spec};
use crate::interpreter::db::{Db, Outcome, fail};
use crate::resp::Reply;

/// A command that changes nothing else records a consumer's attempt only after this many
/// milliseconds. Otherwise each poll of an idle stream would be a synced write.
const SEEN_INTERVAL: u64 = 1000;

const KEY_REQUIRED: &str = "ERR The XGROUP subcommand requires the key to exist. Note that for \
    CREATE you may want to use the MKSTREAM option to create an empty stream automatically.";

/// Runs `CREATE` or `SETID`.
pub(super) fn set_position(db: &Db<'_>, spec: &Spec, args: &[Bytes]) -> Outcome {
    let (key, name, creates) = (&args[2], &args[3], spec.id == Id::XGroupCreate);
    let (mut options, mut makes_stream, mut entries_read) = (Options(&args[5..]), false, None);
    while let Some(option) = options.keyword() {
        match &*option {
            b"mkstream" if creates => makes_stream = true,
            b"entriesread" if !options.0.is_empty() => match args::integer(options.value()?)? {
                ..-1 => return fail("ERR value for ENTRIESREAD must be positive or -1"),
                read => entries_read = u64::try_from(read).ok(),
            },
            _ => return subcommand_syntax(args),
        }
    }
    let mut stream = match makes_stream {
        true => open(db, key)?,
        false => open_existing(db, key, KEY_REQUIRED)?,
    };
    if !creates {
        require(&mut stream, key, name)?;
    }
    let last_id = match &args[4][..] {
        b"$" => stream.state()?.last_id,
        id if creates => ids::exact(id)?,
        id => ids::bound(id, 0)?,
    };
    if creates && stream.group(name)?.is_some() {
        return fail("BUSYGROUP Consumer Group name already exists");
    }
    check_name(name)?;
    stream.put_group(&Group {
        name: name.clone(),
        last_id,
        entries_read,
    })?;
    commit(stream)?;
    Ok(Reply::OK)
}

/// Runs `DESTROY`, `CREATECONSUMER` or `DELCONSUMER`.
pub(super) fn change_members(db: &Db<'_>, spec: &Spec, args: &[Bytes]) -> Outcome {
    let (key, group) = (&args[2], &args[3]);
    let mut stream = open_existing(db, key, KEY_REQUIRED)?;
    if spec.id != Id::XGroupDestroy {
        require(&mut stream, key, group)?;
    }
    let count = match spec.id {
        Id::XGroupDestroy => usize::from(stream.remove_group(group)?),
        Id::XGroupDelConsumer => stream.remove_consumer(group, &args[4])?,
        _ => {
            let is_new = stream.consumer(group, &args[4])?.is_none();
            if is_new {
                touch(db, &mut stream, (group, &args[4]), false)?;
            }
            usize::from(is_new)
        }
    };
    commit(stream)?;
    Ok(Reply::count(count))
}

/// Checks that an existing stream has the group `name`.
pub(super) fn require(stream: &mut OpenStream<'_>, key: &[u8], name: &[u8]) -> Outcome<()> {
    if stream.group(name)?.is_some() {
        return Ok(());
    }
    let (key, name) = (shown(key), shown(name));
    fail(format!(
        "NOGROUP No such consumer group '{name}' for key name '{key}'"
    ))
}

/// Opens a stream and one of its groups. `suffix` ends the error if either is missing.
pub(super) fn open_group<'d>(
    db: &'d Db<'_>,
    key: &Bytes,
    name: &[u8],
    suffix: &str,
) -> Outcome<(OpenStream<'d>, Group)> {
    let mut stream = open(db, key)?;
    if let Some(group) = stream.group(name)? {
        return Ok((stream, group));
    }
    let (key, name) = (shown(key), shown(name));
    fail(format!(
        "NOGROUP No such key '{key}' or consumer group '{name}'{suffix}"
    ))
}

/// Records an attempt of a consumer to read or claim, and creates the consumer if it is new. The
/// attempt `is_active` if it has given the consumer a pending entry.
pub(super) fn touch(
    db: &Db<'_>,
    stream: &mut OpenStream<'_>,
    (group, name): (&Bytes, &Bytes),
    is_active: bool,
) -> Outcome<()> {
    check_name(name)?;
    let (old, now) = (stream.consumer(group, name)?, now(db));
    let is_recent = |old: &Consumer| now.abs_diff(old.seen_at) < SEEN_INTERVAL;
    if !stream.has_changed() && old.as_ref().is_some_and(is_recent) {
        return Ok(());
    }
    stream.put_consumer(&Consumer {
        group: group.clone(),
        name: name.clone(),
        seen_at: now,
        active_at: is_active
            .then_some(now)
            .or(old.and_then(|old| old.active_at)),
    })
}

fn check_name(name: &[u8]) -> Outcome<()> {
    match name.len() <= NAME_LEN_MAX {
        true => Ok(()),
        false => fail(format!("ERR {NAME_TOO_LONG}")),
    }
}
