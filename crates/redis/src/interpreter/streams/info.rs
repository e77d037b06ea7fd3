//! `XINFO`: descriptions of a stream, of its groups and of their consumers.

use bytes::Bytes;

use super::progress::Progress;
use super::{OpenStream, first, groups, last, now, open_existing, pending, subcommand_syntax};
use crate::collection::stream::{ALL_IDS, Consumer, Group};
use crate::command::{Id, Spec, args};
use crate::interpreter::db::{Db, Outcome};
use crate::resp::Reply;

/// The default length of the lists in `XINFO STREAM FULL`.
const FULL_COUNT: u64 = 10;

pub(super) fn run(db: &Db<'_>, spec: &Spec, args: &[Bytes]) -> Outcome {
    let stream = &mut open_existing(db, &args[2], "ERR no such key")?;
    match spec.id {
        Id::XInfoGroups => {
            let groups = stream.groups()?.into_iter();
            groups.map(|one| group(stream, &one)).collect()
        }
        Id::XInfoConsumers => {
            groups::require(stream, &args[2], &args[3])?;
            let consumers = stream.consumers(&args[3])?.into_iter();
            consumers
                .map(|one| consumer(stream, one, now(db)))
                .collect()
        }
        _ => describe(stream, full_count(args)?),
    }
}

/// Returns the length of the lists if the options of `XINFO STREAM` have `FULL`.
fn full_count(args: &[Bytes]) -> Outcome<Option<u64>> {
    let is = |at: usize, name: &[u8]| args[at].eq_ignore_ascii_case(name);
    match args.len() {
        3 => Ok(None),
        4 if is(3, b"full") => Ok(Some(FULL_COUNT)),
        6 if is(3, b"full") && is(4, b"count") => Ok(Some(match args::integer(&args[5])? {
            0 => u64::MAX,
            count => u64::try_from(count).unwrap_or(FULL_COUNT),
        })),
        _ => subcommand_syntax(args),
    }
}

fn describe(stream: &mut OpenStream<'_>, full_count: Option<u64>) -> Outcome {
    let (state, len, groups) = (stream.state()?, stream.len(), stream.groups()?);
    // Clients require the sizes of Redis's radix tree, which has a key for about 100 entries.
    let radix_keys = len.div_ceil(100);
    let mut fields = vec![
        ("length", Reply::count(len)),
        ("radix-tree-keys", Reply::count(radix_keys)),
        ("radix-tree-nodes", Reply::count(radix_keys + 1)),
        ("last-generated-id", state.last_id.into()),
        ("max-deleted-entry-id", state.max_deleted_id.into()),
        ("entries-added", Reply::count(state.entries_added)),
        ("recorded-first-entry-id", stream.first_id()?.into()),
    ];
    if let Some(count) = full_count {
        fields.push((
            "entries",
            Reply::from_iter(stream.entries(first(0..len, count))?),
        ));
        let groups = groups.iter().map(|one| full_group(stream, one, count));
        fields.push(("groups", groups.collect::<Outcome>()?));
    } else {
        fields.extend([
            ("groups", Reply::count(groups.len())),
            (
                "first-entry",
                stream.entries(first(0..len, 1))?.pop().into(),
            ),
            ("last-entry", stream.entries(last(0..len, 1))?.pop().into()),
        ]);
    }
    Ok(map(fields))
}

fn group(stream: &mut OpenStream<'_>, group: &Group) -> Outcome {
    let mut fields = vec![
        ("name", Reply::Bulk(group.name.clone())),
        (
            "consumers",
            Reply::count(stream.consumers(&group.name)?.len()),
        ),
        (
            "pending",
            Reply::count(pending::count(stream, &group.name, None)?),
        ),
    ];
    fields.extend(position(stream, group)?);
    Ok(map(fields))
}

fn full_group(stream: &mut OpenStream<'_>, group: &Group, count: u64) -> Outcome {
    let mut fields = vec![("name", Reply::Bulk(group.name.clone()))];
    fields.extend(position(stream, group)?);
    fields.extend(pending_list(stream, &group.name, None, count)?);
    let mut consumers = Vec::new();
    for consumer in stream.consumers(&group.name)? {
        let pending = pending_list(stream, &group.name, Some(&consumer.name), count)?;
        let own = [
            ("name", Reply::Bulk(consumer.name)),
            ("seen-time", Reply::count(consumer.seen_at)),
            (
                "active-time",
                consumer.active_at.map_or(Reply::Integer(-1), Reply::count),
            ),
        ];
        consumers.push(map(own.into_iter().chain(pending)));
    }
    fields.push(("consumers", Reply::Array(consumers)));
    Ok(map(fields))
}

fn consumer(stream: &mut OpenStream<'_>, consumer: Consumer, now: u64) -> Outcome {
    let since = |time: u64| Reply::count(now.saturating_sub(time));
    let pending = pending::count(stream, &consumer.group, Some(&consumer.name))?;
    Ok(map([
        ("name", Reply::Bulk(consumer.name)),
        ("pending", Reply::count(pending)),
        ("idle", since(consumer.seen_at)),
        (
            "inactive",
            consumer.active_at.map_or(Reply::Integer(-1), since),
        ),
    ]))
}

fn position(stream: &mut OpenStream<'_>, group: &Group) -> Outcome<[(&'static str, Reply); 3]> {
    Ok([
        ("last-delivered-id", group.last_id.into()),
        (
            "entries-read",
            group.entries_read.map_or(Reply::Null, Reply::count),
        ),
        ("lag", Progress::of(stream)?.lag(group).into()),
    ])
}

/// Returns the number of pending entries of a group or of one `consumer`, and the first `count`.
fn pending_list(
    stream: &mut OpenStream<'_>,
    group: &Bytes,
    consumer: Option<&Bytes>,
    count: u64,
) -> Outcome<[(&'static str, Reply); 2]> {
    let ranks = stream.pending_ranks(group, consumer, &ALL_IDS)?;
    let total = Reply::count(ranks.end - ranks.start);
    let list = stream.pending_at(group, first(ranks, count))?.into_iter();
    let list = list.map(|one| {
        let time = one.delivered_at;
        match consumer {
            None => pending::describe(one, time),
            Some(_) => Reply::Array(vec![
                one.id.into(),
                Reply::count(time),
                Reply::count(one.deliveries),
            ]),
        }
    });
    Ok([("pel-count", total), ("pending", list.collect())])
}

fn map(fields: impl IntoIterator<Item = (&'static str, Reply)>) -> Reply {
    let pairs = fields
        .into_iter()
        .map(|(name, value)| (Reply::bulk(name), value));
    Reply::Map(pairs.collect())
}
