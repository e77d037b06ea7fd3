//! Reads the rows of one table from an iterator over a stopped node's state.

use std::collections::BTreeMap;

use bytes::Bytes;
use ringwood_lsm::Iter;

use crate::format::Table;
use crate::log::unreadable;
use crate::model::Error;

pub(super) fn row_key(rows: &Iter) -> Bytes {
    Bytes::copy_from_slice(&rows.key()[Table::PREFIX_LEN..])
}

pub(super) fn read_all(mut rows: Iter) -> Result<BTreeMap<Bytes, Bytes>, Error> {
    let mut all = BTreeMap::new();
    while rows.valid() {
        all.insert(row_key(&rows), Bytes::copy_from_slice(rows.value()));
        rows.next().map_err(unreadable)?;
    }
    Ok(all)
}
