//! [`Snapshot`]: the reply to `SYNC`, with which `redis-cli --rdb` downloads an RDB file.
//!
//! The size of the file is not known in advance, so a random mark precedes and follows it. Each
//! database is read from one snapshot scan. A first pass finds the version that the header needs, and
//! the data that RDB cannot hold, while an error can still be sent.

use std::collections::VecDeque;
use std::mem;
use std::sync::Arc;

use bytes::Bytes;
use ringwood_api::error::Code;
use ringwood_env::{Random, SystemRandom};
use ringwood_node::{Namespace, Scan};
use ringwood_redis::collection::has_expiring_fields;
use ringwood_redis::rdb::{Dialect, Encoder, FileWriter, Item, Key};
use ringwood_redis::session;
use ringwood_strong::client::{ScanPage, WatchCursor};
use ringwood_strong::model::{self, ReadMode};

use super::reply_memory::ReplyMemory;
use super::{Redis, scripts};
use crate::context::RequestContext;
use crate::data::strong::{ElementRange, ReadOptions, Strong};
use crate::error::{Result, ServiceError};

/// The size of a page of a scan, of a part of a collection and of a piece of the file, in bytes.
const PIECE_LEN: usize = 256 << 10;
const INFALLIBLE: &str = "a vector accepts every write";

/// An RDB file that is being sent.
pub struct Snapshot {
    writer: FileWriter<Vec<u8>>,
    /// `None` once the file has ended.
    mark: Option<String>,
    /// The databases that are not complete, with their numbers.
    databases: VecDeque<(u64, Arc<Namespace>)>,
    /// The latest page of the first database. It has the keys that are not written yet, in reverse.
    page: Option<ScanPage>,
}

impl Snapshot {
    pub(super) async fn begin(redis: Redis<'_>, context: &RequestContext<'_>) -> Result<Self> {
        let (mut databases, mut fields_expire) = (VecDeque::new(), false);
        let libraries = scripts::library_sources(redis, context).await?;
        for namespace in redis.backend.node.namespace_admin().all() {
            if let Some(number) = session::Database::number_of(namespace.name()) {
                namespace.check_readable()?;
                if !namespace.policy().is_strong() {
                    return Err(unsupported(&namespace, "is eventual"));
                }
                fields_expire |= survey(
                    Strong::new(redis.backend, redis.waiters, &namespace)?,
                    context,
                )
                .await?;
                databases.push_back((number.unsigned_abs().into(), namespace));
            }
        }
        let mark = format!(
            "{:020x}{:020x}",
            SystemRandom.next_u64(),
            SystemRandom.next_u64()
        );
        let start = format!("$EOF:{mark}\r\n").into_bytes();
        let writer = match fields_expire {
            true => FileWriter::with_expiring_fields(start, Dialect::Valkey),
            false => FileWriter::new(start),
        };
        let mut writer = writer.expect(INFALLIBLE);
        for source in libraries {
            writer.write_functions(&source).expect(INFALLIBLE);
        }
        Ok(Self {
            writer,
            mark: Some(mark),
            databases,
            page: None,
        })
    }

    pub(super) const fn has_ended(&self) -> bool {
        self.mark.is_none()
    }

    pub(super) async fn next_piece(
        &mut self,
        redis: Redis<'_>,
        context: &RequestContext<'_>,
        memory: &mut ReplyMemory<'_>,
    ) -> Result<Bytes> {
        while self.writer.output().len() < PIECE_LEN {
            let Some((database, namespace)) = self.databases.front().cloned() else {
                self.writer.finish().expect(INFALLIBLE);
                self.writer
                    .output()
                    .extend(self.mark.take().unwrap_or_default().bytes());
                break;
            };
            let strong = Strong::new(redis.backend, redis.waiters, &namespace)?;
            if let Some(page) = &mut self.page
                && let Some(item) = page.items.pop()
            {
                let (value, expires_at) =
                    read_value(strong, context, &item, &page.watch, memory).await?;
                if !self.writer.accepts(&value) {
                    return Err(unsupported(
                        &namespace,
                        "got its first TTL on a field meanwhile",
                    ));
                }
                self.writer
                    .write(
                        &Key {
                            database,
                            name: item.key,
                            expires_at,
                        },
                        value,
                    )
                    .expect(INFALLIBLE);
                continue;
            }
            self.page = next_page(strong, context, self.page.as_ref(), true).await?;
            match &mut self.page {
                Some(page) => page.items.reverse(),
                None => drop(self.databases.pop_front()),
            }
        }
        Ok(mem::take(self.writer.output()).into())
    }
}

/// Checks that RDB can hold a database, and returns whether a field of some hash expires.
async fn survey(strong: Strong<'_>, context: &RequestContext<'_>) -> Result<bool> {
    let (mut previous, mut fields_expire) = (None, false);
    while let Some(page) = next_page(strong, context, previous.as_ref(), false).await? {
        for model::Item { record, .. } in &page.items {
            check_supported(strong, record)?;
            fields_expire |= has_expiring_fields(record.kind(), &record.value);
        }
        previous = Some(page);
    }
    Ok(fields_expire)
}

async fn next_page(
    strong: Strong<'_>,
    context: &RequestContext<'_>,
    previous: Option<&ScanPage>,
    is_snapshot: bool,
) -> Result<Option<ScanPage>> {
    let cursor = match previous.map(|page| &page.cursor) {
        None => None,
        Some(None) => return Ok(None),
        Some(Some(cursor)) => Some(cursor.to_string()),
    };
    let scan = Scan {
        limit: strong.node().page_entries_max(),
        len_max: Some(PIECE_LEN),
        cursor,
        ..Scan::default()
    };
    let options = ReadOptions {
        mode: Some(ReadMode::Leader),
        level: None,
    };
    strong
        .scan(&renewed(context), scan, options, is_snapshot)
        .await
        .map(Some)
}

/// Returns the value of a key at the snapshot `cut`, and its expiry time.
async fn read_value(
    strong: Strong<'_>,
    context: &RequestContext<'_>,
    item: &model::Item,
    cut: &WatchCursor,
    memory: &mut ReplyMemory<'_>,
) -> Result<(Encoder, Option<u64>)> {
    let (mut value, record, mut len) = (Encoder::default(), &item.record, 0);
    check_supported(strong, record)?;
    if record.kind() == model::Kind::PLAIN {
        value.push(Item::String(record.value.clone()));
        return Ok((value, record.expires_at));
    }
    let mut range = ElementRange {
        offset: 0,
        limit: strong.node().page_entries_max(),
        len_max: PIECE_LEN,
    };
    loop {
        let page = strong
            .elements(
                &renewed(context),
                item.key.clone(),
                range,
                Some(cut.clone()),
            )
            .await?;
        let page = page
            .filter(|page| !page.part.elements.is_empty())
            .ok_or_else(ServiceError::unexpected_reply)?;
        range.offset += page.part.elements.len() as u64;
        for element in page.part.elements {
            len += element.member.len() + element.value.len() + size_of::<u64>();
            value.push(
                Item::of_part(record.kind(), element).ok_or_else(ServiceError::unexpected_reply)?,
            );
        }
        // RDB puts the length of a value first, so the whole value must be in memory.
        if len > PIECE_LEN && !memory.try_cover(len) {
            return Err(unsupported(
                strong.namespace(),
                "has a key above the free memory for replies",
            ));
        }
        if range.offset >= page.length {
            return Ok((value, page.part.expires_at));
        }
    }
}

/// Gives each read the whole request timeout.
fn renewed<'a>(context: &RequestContext<'a>) -> RequestContext<'a> {
    RequestContext {
        deadline: context.deadline.restarted(),
        ..*context
    }
}

fn check_supported(strong: Strong<'_>, record: &model::Record) -> Result<()> {
    if record.is_manifest() {
        return Err(unsupported(strong.namespace(), "has a large value"));
    }
    // The copy of a lock would never be released.
    if record.lease.is_some() {
        return Err(unsupported(strong.namespace(), "has a key with a lease"));
    }
    Ok(())
}

fn unsupported(namespace: &Namespace, why: &str) -> ServiceError {
    let detail = format!(
        "namespace {} {why}; use `ringwood export rdb`",
        namespace.name()
    );
    ServiceError::new(Code::OtherKind, detail)
}
