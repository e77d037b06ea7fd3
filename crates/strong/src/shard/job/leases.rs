//! Reads the leases of a pinned snapshot for a backup, as the rows of [`CollectionId::LEASES`].

use std::ops::ControlFlow;

use bytes::Bytes;
use ringwood_wire::Encoded;

use crate::format::{LeaseRow, Table};
use crate::model::{CollectionId, KeyRange, Revision, RowPage, limits};
use crate::program::Halt;
use crate::shard::view::View;

/// Reads about `len_max` bytes of the leases that follow the row `after`. The log ends at `last`.
pub(super) fn page(
    view: &View<'_>,
    after: Option<&[u8]>,
    len_max: u32,
    last: Revision,
) -> Result<RowPage, Halt> {
    let range = after.map_or(KeyRange::ALL, KeyRange::after);
    let mut rows = RowPage::builder((len_max as usize).min(limits::RESULTS_LEN_MAX));
    view.visit(Table::Leases, &range, false, |key, _| {
        let row_key = CollectionId::LEASES.row_key(key);
        Ok(
            match rows.push(&row_key, row(view, key, last)?.as_deref()) {
                true => ControlFlow::Continue(()),
                false => ControlFlow::Break(()),
            },
        )
    })?;
    Ok(rows.page)
}

/// Reads the lease with the row key `key`, if it exists.
pub(super) fn row(view: &View<'_>, key: &[u8], last: Revision) -> Result<Option<Bytes>, Halt> {
    let Some(lease) = view.row::<LeaseRow>(Table::Leases, key)? else {
        return Ok(None);
    };
    let checkpoint = view.row(Table::LeaseCheckpoints, key)?;
    Ok(Some(lease.saved(checkpoint, last).to_vec().into()))
}
