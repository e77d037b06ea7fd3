//! Reads the keys and leases of the source. All ranges are linearizable, so a member that is cut off from
//! its cluster cannot pass old data as current.

use std::collections::{BTreeMap, BTreeSet};
use std::vec;

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use prost::Message;
use ringwood_cli_core::ui::output::printable;
use ringwood_proto::etcd::{
    Empty, KeyValue, LeaseLeasesResponse, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
    RangeRequest, RangeResponse, path,
};

use super::connection::Connection;

/// As a key, this is the first possible one. As the end of a range, it means that there is no end.
const ZERO: Bytes = Bytes::from_static(&[0]);
/// A page has up to this many keys, and aims at this many bytes. etcd builds each page in memory.
const PAGE_KEYS_MAX: usize = 1000;
const PAGE_LEN: usize = 4 << 20;

/// The revision that is copied.
pub(super) struct Snapshot {
    pub(super) revision: i64,
    pub(super) keys: i64,
    /// The granted TTL of each lease, in seconds. Leases have no history, so they are read just afterwards.
    pub(super) leases: BTreeMap<i64, i64>,
}

/// All keys at one revision, in order.
pub(super) struct Keys {
    /// The request for the next page, if there is one.
    request: Option<RangeRequest>,
    page: vec::IntoIter<KeyValue>,
}

impl Snapshot {
    pub(super) fn take(source: &mut Connection<'_>) -> Result<Self> {
        let (revision, keys, ids) = read_present(source)?;
        let mut leases = BTreeMap::new();
        for id in ids {
            leases.extend(granted_ttl(source, id)?.map(|ttl| (id, ttl)));
        }
        Ok(Self {
            revision,
            keys,
            leases,
        })
    }

    /// Returns false if the lease of `key` has ended before it could be read.
    pub(super) fn is_live(&self, key: &KeyValue) -> bool {
        key.lease == 0 || self.leases.contains_key(&key.lease)
    }

    /// Checks that the source has not changed, except that leases have ended, and returns their ids. The
    /// leases of stopped programs run out during the import.
    pub(super) fn check_unchanged(&self, source: &mut Connection<'_>) -> Result<Vec<i64>> {
        let (revision, _, leases) = read_present(source)?;
        if revision != self.revision {
            let mut old_keys = Keys::without_values(self.revision);
            let mut new_keys = Keys::without_values(revision);
            let mut next = |keys: &mut Keys| loop {
                match keys.next(source) {
                    Ok(Some(one)) if one.lease != 0 && !leases.contains(&one.lease) => {}
                    other => return other,
                }
            };
            loop {
                let old = next(&mut old_keys)?;
                let new = next(&mut new_keys)?;
                match old.iter().chain(&new).map(|one| &one.key).min() {
                    None => break,
                    Some(_) if old == new => {}
                    Some(key) => bail!(
                        "the key {} has changed on the source during the import; stop its writers, or \
                         pass --allow-writes for a rehearsal",
                        printable(key)
                    ),
                }
            }
        }
        let ids = self.leases.keys().copied();
        Ok(ids.filter(|id| !leases.contains(id)).collect())
    }
}

impl Keys {
    pub(super) fn with_values(revision: i64) -> Self {
        Self::new(revision, false)
    }

    fn without_values(revision: i64) -> Self {
        Self::new(revision, true)
    }

    fn new(revision: i64, keys_only: bool) -> Self {
        Self {
            request: Some(RangeRequest {
                revision,
                keys_only,
                limit: 4,
                ..all_keys()
            }),
            page: vec::IntoIter::default(),
        }
    }

    pub(super) fn next(&mut self, source: &mut Connection<'_>) -> Result<Option<KeyValue>> {
        if let Some(mut request) = self.request.take_if(|_| self.page.as_slice().is_empty()) {
            let page: RangeResponse = source.call(path::RANGE, &request)?;
            if let Some(last) = page.kvs.last().filter(|_| page.more) {
                ensure!(
                    last.key >= request.key,
                    "the source lists its keys out of order"
                );
                let count = page.kvs.len();
                let fitting = count * PAGE_LEN / page.encoded_len();
                request.limit = fitting.clamp(1, PAGE_KEYS_MAX.min(4 * count)).try_into()?;
                request.key = [&last.key[..], &[0]].concat().into();
                self.request = Some(request);
            }
            self.page = page.kvs.into_iter();
        }
        Ok(self.page.next())
    }
}

/// Returns the TTL with which a lease was granted, unless the source has no such lease.
pub(super) fn granted_ttl(source: &mut Connection<'_>, id: i64) -> Result<Option<i64>> {
    let request = LeaseTimeToLiveRequest { id, keys: false };
    let lease: LeaseTimeToLiveResponse = source.call(path::LEASE_TIME_TO_LIVE, &request)?;
    Ok(Some(lease.granted_ttl).filter(|&ttl| ttl > 0))
}

/// Returns the present revision, its number of keys, and the ids of the leases.
fn read_present(source: &mut Connection<'_>) -> Result<(i64, i64, BTreeSet<i64>)> {
    let request = RangeRequest {
        count_only: true,
        ..all_keys()
    };
    loop {
        let counted: RangeResponse = source.call(path::RANGE, &request)?;
        let revision = counted
            .header
            .context("the source reports no revision")?
            .revision;
        let retries = source.retries;
        let list: LeaseLeasesResponse = source.call(path::LEASE_LEASES, &Empty::default())?;
        // A member lists leases from its own state. Only the one that served the range is known to be current.
        if source.retries == retries {
            return Ok((
                revision,
                counted.count,
                list.leases.iter().map(|one| one.id).collect(),
            ));
        }
    }
}

fn all_keys() -> RangeRequest {
    RangeRequest {
        key: ZERO,
        range_end: ZERO,
        ..RangeRequest::default()
    }
}
