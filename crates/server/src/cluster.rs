//! `/v1/cluster…`: the cluster as this node sees it, and what people change of it.
//!
//! How to read it: a handler takes a [`Picture`] (in `picture`), which is all that this node knows at one moment, and
//! makes its answer of that. The handlers are in `show` (who the nodes are and what each holds; with `progress`), `find` (where a key is)
//! `change` (plans, nodes that go, settings), which has things decided by `decide`, and `repair`; `shapes` is how all of
//! that stands in JSON. A node that is alone answers as a cluster of one.

pub(crate) mod change;
mod decide;
pub(crate) mod find;
mod picture;
mod progress;
mod repair;
pub(crate) mod shapes;
pub(crate) mod show;

pub(crate) use decide::{decide, until_others_know};
pub(crate) use picture::Picture;
pub(crate) use repair::repair;
