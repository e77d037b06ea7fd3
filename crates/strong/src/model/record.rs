//! The data that a shard holds: the records of keys, leases, and their total size.

use bytes::Bytes;
use ringwood_env::UnixMillis;
use ringwood_wire::{Encoded, Reader, Writer, encoded_fields};

use super::collection::{Collection, Kind};
use super::id::{LeaseId, Revision};

/// The content type of the manifest of a large value. It contains a control character, so no release
/// has accepted it from a client.
pub const MANIFEST_CONTENT_TYPE: &str = "\x01manifest";

/// The value of a key, with its metadata.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Record {
    /// The revision of the latest write. This is the key's ETag.
    pub revision: Revision,
    /// The revision that created the key. For a lock, this is the fencing token.
    pub created: Revision,
    /// The number of revisions that wrote the key since it was created, from 1.
    pub version: u64,
    /// The lease whose end deletes the key.
    pub lease: Option<LeaseId>,
    /// The time at which the leader deletes the key.
    pub expires_at: Option<UnixMillis>,
    /// The milliseconds by which the key's row in the deadline index precedes `expires_at`, until the sweep
    /// reaches that row. Only the leader sets and uses this.
    pub index_lead: u32,
    /// The media type of the value.
    pub content_type: Option<String>,
    /// The value, or the header of a collection.
    pub value: Bytes,
    /// Set if the key is the head of a collection. A collection has no media type.
    pub collection: Option<Collection>,
}

/// The tags of the expiry.
const NO_EXPIRY: u8 = 0;
const EXPIRY: u8 = 1;
const EXPIRY_WITH_LEAD: u8 = 2;

/// The tags of the field that holds either the media type or the collection. The last one needs peer
/// protocol 18.
const UNTYPED: u8 = 0;
const MEDIA_TYPE: u8 = 1;
const COLLECTION: u8 = 2;
const COLLECTION_WITH_CHECKSUM: u8 = 3;

impl Encoded for Record {
    fn write(&self, to: &mut Writer) {
        self.write_metadata(to);
        self.value.write(to);
    }

    fn read(from: &mut Reader<'_>) -> Option<Self> {
        let mut record = Self::read_metadata(from)?;
        record.value = Encoded::read(from)?;
        Some(record)
    }
}

/// Returns the size of a large value. Its manifest starts with a format byte, an upload id and the size.
#[must_use]
pub fn large_value_len(manifest: &[u8]) -> u64 {
    let mut fields = Reader(manifest.get(1..).unwrap_or_default());
    let len = u128::read(&mut fields).and_then(|_| u64::read(&mut fields));
    len.unwrap_or(0)
}

impl Record {
    /// Returns the type of the key.
    #[must_use]
    pub fn kind(&self) -> Kind {
        match self.collection {
            Some(collection) => collection.kind,
            None if self.is_manifest() => Kind::LARGE,
            None => Kind::PLAIN,
        }
    }

    /// Returns whether the value is the manifest of a large value, which clients must not see.
    #[must_use]
    pub fn is_manifest(&self) -> bool {
        self.content_type.as_deref() == Some(MANIFEST_CONTENT_TYPE)
    }

    /// Encodes everything but the value.
    pub(crate) fn write_metadata(&self, to: &mut Writer) {
        self.revision.write(to);
        self.created.write(to);
        self.version.write(to);
        self.lease.write(to);
        match (self.expires_at, self.index_lead) {
            (Some(time), lead @ 1..) => {
                to.u8(EXPIRY_WITH_LEAD);
                (time, lead).write(to);
            }
            (expires_at, _) => expires_at.write(to),
        }
        match (&self.collection, &self.content_type) {
            (Some(collection), _) => {
                to.u8(match collection.checksum {
                    Some(_) => COLLECTION_WITH_CHECKSUM,
                    None => COLLECTION,
                });
                (collection.kind, (collection.id, collection.elements_len)).write(to);
                if let Some(checksum) = collection.checksum {
                    to.u64(checksum);
                }
            }
            (None, Some(media_type)) => {
                to.u8(MEDIA_TYPE);
                media_type.write(to);
            }
            (None, None) => to.u8(UNTYPED),
        }
    }

    /// Decodes everything but the value, which stays empty.
    #[inline(always)]
    pub(crate) fn read_metadata(from: &mut Reader<'_>) -> Option<Self> {
        let mut record = Self {
            revision: Encoded::read(from)?,
            created: Encoded::read(from)?,
            version: Encoded::read(from)?,
            lease: Encoded::read(from)?,
            ..Self::default()
        };
        match from.u8()? {
            NO_EXPIRY => {}
            EXPIRY => record.expires_at = Some(Encoded::read(from)?),
            EXPIRY_WITH_LEAD => {
                record.expires_at = Some(Encoded::read(from)?);
                record.index_lead = u32::read(from).filter(|&lead| lead > 0)?;
            }
            _ => return None,
        }
        match from.u8()? {
            UNTYPED => {}
            MEDIA_TYPE => record.content_type = Some(Encoded::read(from)?),
            tag @ (COLLECTION | COLLECTION_WITH_CHECKSUM) => {
                let (kind, (id, elements_len)) = Encoded::read(from)?;
                let checksum = match tag {
                    COLLECTION => None,
                    _ => Some(from.u64()?),
                };
                record.collection = Some(Collection {
                    kind,
                    id,
                    elements_len,
                    checksum,
                });
            }
            _ => return None,
        }
        Some(record)
    }

    /// Returns whether the key's time to live has passed. The key exists until the leader has
    /// logged its deletion.
    #[must_use]
    pub fn is_overdue(&self, now: UnixMillis) -> bool {
        self.expires_at.is_some_and(|at| at <= now)
    }

    /// Replaces [`Revision::NONE`] with the revision of the entry that writes the record.
    #[must_use]
    pub(crate) fn written_at(mut self, revision: Revision) -> Self {
        self.revision = self.revision.or(revision);
        self.created = self.created.or(revision);
        self
    }
}

/// A key with its record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Item {
    /// The key.
    pub key: Bytes,
    /// The record.
    pub record: Record,
}

encoded_fields!(Item { key, record });

impl Item {
    /// Returns an estimate of the item's encoded size, in bytes.
    pub(crate) fn size(&self) -> usize {
        let content_type = self.record.content_type.as_ref().map_or(0, String::len);
        64 + self.key.len() + self.record.value.len() + content_type
    }
}

/// A lease that has not ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lease {
    /// The id.
    pub id: LeaseId,
    /// The time to live in seconds. Every keep-alive restarts it in full.
    pub ttl_seconds: u32,
    /// The number of attached keys.
    pub keys: u64,
}

encoded_fields!(Lease {
    id,
    ttl_seconds,
    keys
});

/// Consecutive leases of one shard.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LeasePage {
    /// The leases in the order of their ids, each with the milliseconds until it ends.
    pub leases: Vec<(Lease, u64)>,
    /// The id at which the list continues, in this shard or the next. `None` ends the list.
    pub next: Option<LeaseId>,
}

encoded_fields!(LeasePage { leases, next });

/// The amount of data in a shard, or a change of that amount.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// The number of keys.
    pub keys: i64,
    /// The size of the keys, values and elements in bytes, before compression and replication.
    pub bytes: i64,
}

encoded_fields!(Usage { keys, bytes });

impl std::ops::AddAssign for Usage {
    fn add_assign(&mut self, change: Self) {
        self.keys = self.keys.saturating_add(change.keys);
        self.bytes = self.bytes.saturating_add(change.bytes);
    }
}

impl std::ops::SubAssign for Usage {
    fn sub_assign(&mut self, change: Self) {
        self.keys = self.keys.saturating_sub(change.keys);
        self.bytes = self.bytes.saturating_sub(change.bytes);
    }
}
