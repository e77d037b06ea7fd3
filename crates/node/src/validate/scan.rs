//! Validates a scan request and decodes its cursor.

use crate::cursor::Position;
use crate::error::NodeError;
use crate::namespace::Namespace;
use crate::node::NodeInner;
use crate::request::Scan;
use crate::scan::Bounds;

/// A validated scan request.
#[derive(Debug)]
pub(crate) struct ValidatedScan {
    pub(crate) bounds: Bounds,
    /// A hash of the bounds and direction, which ties a cursor to its scan.
    pub(crate) range: u64,
    /// The position at which the previous page ended.
    pub(crate) at: Option<Position>,
    /// The page ends once its keys and values reach this many bytes.
    pub(crate) len_max: usize,
}

impl ValidatedScan {
    /// Validates the bounds, the page size and the cursor.
    pub(crate) fn new(
        shared: &NodeInner,
        namespace: &Namespace,
        scan: &Scan,
    ) -> Result<Self, NodeError> {
        namespace.check_open()?;
        shared.limits.check_page(scan.limit)?;
        let bounds = Bounds::of(scan)?;
        let range = bounds.fingerprint();
        let secret = &shared.identity.secret;
        let at = |cursor| Position::decode(cursor, secret, namespace.id(), range);
        let len_max = shared.limits.page_len_max;
        Ok(Self {
            bounds,
            range,
            at: scan.cursor.as_deref().map(at).transpose()?,
            len_max: scan.len_max.map_or(len_max, |len| len.min(len_max)),
        })
    }
}
