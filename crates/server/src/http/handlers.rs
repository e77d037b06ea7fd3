//! The request handlers. Each decodes a request, calls one service operation and encodes its result.
//!
//! Each module declares its actions in rows above their handlers. This module joins the rows into
//! the table from which routing, dispatch, metrics and the OpenAPI document follow.

#[macro_use]
mod rows;

mod backups;
pub(crate) mod batch;
pub(crate) mod call;
mod changes;
mod classic;
mod cluster;
mod counters;
mod ignored;
mod key_metadata;
mod kv;
mod large;
mod load;
mod meta;
mod namespaces;
mod node;
mod positions;
pub(crate) mod raw;
mod replies;
mod sets;
pub(crate) mod strong;
mod tokens;

use std::pin::Pin;

use ringwood_service::auth::Operation;

use self::call::Call;
use self::ignored::Ignored;
use super::action::Action;
use super::request::preconditions;
use super::response::FullResponse;
use super::response::problem::Result;

type Row = (Action, Handler);
type Handler = for<'a> fn(&'a mut Call<'_>) -> Pending<'a>;
/// The future of a handler. Its box holds the state of that handler alone.
type Pending<'a> = Pin<Box<dyn Future<Output = Result<FullResponse>> + Send + 'a>>;

/// The first matching row wins, so frequent requests and more specific paths come first.
const MODULES: &[&[Row]] = &[
    raw::ROWS,
    batch::ROWS,
    kv::ROWS,
    counters::ROWS,
    sets::ROWS,
    changes::ROWS,
    positions::ROWS,
    strong::txn::ROWS,
    strong::collections::ROWS,
    strong::patches::ROWS,
    strong::watch::ROWS,
    strong::leases::ROWS,
    strong::past::ROWS,
    key_metadata::ROWS,
    namespaces::ROWS,
    strong::etcd_import::ROWS,
    tokens::ROWS,
    cluster::ROWS,
    load::ROWS,
    node::ROWS,
    backups::ROWS,
    meta::ROWS,
];

const COUNT: usize = {
    let (mut count, mut modules) = (0, MODULES);
    while let [rows, rest @ ..] = modules {
        (count, modules) = (count + rows.len(), rest);
    }
    count
};

static TABLE: ([Action; COUNT], [Handler; COUNT]) = {
    let (mut actions, mut handlers) = ([raw::ROWS[0].0; COUNT], [raw::ROWS[0].1; COUNT]);
    let (mut index, mut modules) = (0, MODULES);
    while let &[mut rows, ref later @ ..] = modules {
        while let [(action, handler), rest @ ..] = rows {
            (actions[index], handlers[index]) = (Action { index, ..*action }, *handler);
            (index, rows) = (index + 1, rest);
        }
        modules = later;
    }
    (actions, handlers)
};

/// Every action, at the position of its index.
pub(crate) static ACTIONS: [Action; COUNT] = TABLE.0;
static HANDLERS: [Handler; COUNT] = TABLE.1;

/// Runs the handler for the route of `call`.
pub(crate) async fn dispatch(call: &mut Call<'_>) -> Result<FullResponse> {
    let action = call.route.action;
    if !call.is_read() && !action.writes_one_key() && action.operation != Operation::Batch {
        preconditions::reject_on_write(call.headers)?;
    }
    let mut result = HANDLERS[action.index](call).await;
    // A handler of data reports these headers itself, because they depend on the namespace's mode.
    if !(action.is_data() || action.is_waiting())
        && let Ok(response) = &mut result
    {
        Ignored::of(call).report(response);
    }
    result
}
