//! Derives the parameters, headers and bodies that an action has on one of its paths.

use hyper::Method;
use ringwood_service::operations::implied_namespace;

use crate::http::action::description::{Description, Shape};
use crate::http::action::{Action, Dialect};

/// An action as one path offers it.
pub(super) struct Operation {
    pub(super) row: Description,
    takes_namespace_header: bool,
    is_data: bool,
}

impl Operation {
    pub(super) fn new(action: &Action, path: &str) -> Self {
        let choose = |native, compat| match (Dialect::of(path), compat) {
            (Dialect::Native, _) | (_, Shape::Nothing) => native,
            (Dialect::Compat, _) => compat,
        };
        let (mut row, has_namespace) = (action.description, path.contains("{ns}"));
        row.body = choose(row.body, row.compat_body);
        row.reply = choose(row.reply, row.compat_reply);
        // A raw put has a classic status only on the path without a namespace.
        (row.classic_reply).take_if(|reply| has_namespace && matches!(reply, Shape::Nothing));
        Self {
            row,
            takes_namespace_header: !has_namespace && implied_namespace(action.operation).is_some(),
            is_data: action.is_data(),
        }
    }

    /// Returns the query parameters that the operation accepts.
    pub(super) fn query_parameters(&self) -> Vec<&'static str> {
        let mut names = Vec::from_iter(self.row.query.split_ascii_whitespace());
        names.extend(self.may_have_long_query().then_some("query_in_header"));
        names
    }

    /// Returns the request headers that the operation accepts with `method`.
    pub(super) fn request_headers(&self, method: &Method) -> Vec<&'static str> {
        let mut names = Vec::from_iter(self.row.headers.split_ascii_whitespace());
        if !self.has_ranges(method) {
            names.retain(|name| !matches!(*name, "Range" | "If-Range"));
        }
        if has(self.row.query, "r") {
            names.insert(0, "Ringwood-Consistency");
        }
        names.extend(self.may_have_long_query().then_some("Ringwood-Query"));
        if !matches!(self.row.body, Shape::Nothing) {
            names.push("Content-Digest");
        }
        names.extend(["Ringwood-Timeout-Ms", "Ringwood-Epoch", "X-Request-Id"]);
        names.extend(self.row.classic_reply.map(|_| "Ringwood-Api-Style"));
        names.extend(self.takes_namespace_header.then_some("Ringwood-Namespace"));
        if self.is_data {
            names.extend(["Ringwood-Trace", "traceparent"]);
        }
        names
    }

    pub(super) fn is_conditional(&self) -> bool {
        has(self.row.headers, "If-Match")
    }

    pub(super) fn has_minimal_response(&self) -> bool {
        has(self.row.headers, "Prefer")
    }

    pub(super) fn has_ranges(&self, method: &Method) -> bool {
        *method == Method::GET && has(self.row.headers, "Range")
    }

    fn may_have_long_query(&self) -> bool {
        has(self.row.query, "key64") || has(self.row.query, "start")
    }
}

fn has(list: &str, name: &str) -> bool {
    list.split_ascii_whitespace().any(|one| one == name)
}
