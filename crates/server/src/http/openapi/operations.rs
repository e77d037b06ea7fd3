//! Derives the parameters, headers and bodies that an action has on one of its paths.

use hyper::Method;

use crate::http::action::description::{Description, Shape};
use crate::http::action::{Action, Dialect};

/// An action as one path offers it.
pub(super) struct Operation {
    pub(super) row: Description,
    /// Whether the path can name a strong namespace.
    may_be_strong: bool,
    is_data: bool,
}

impl Operation {
    pub(super) fn new(action: &Action, path: &str) -> Self {
        let choose = |native, compat| match (Dialect::of(path), compat) {
            (Dialect::Native, _) | (_, Shape::Nothing) => native,
            (Dialect::Compat, _) => compat,
        };
        let (mut row, may_be_strong) = (action.description, path.contains("{ns}"));
        row.body = choose(row.body, row.compat_body);
        row.reply = choose(row.reply, row.compat_reply);
        // A raw put has a classic status only in the default namespace.
        (row.classic_reply).take_if(|reply| may_be_strong && matches!(reply, Shape::Nothing));
        Self {
            row,
            may_be_strong,
            is_data: action.is_data(),
        }
    }

    /// Returns the query parameters that the operation accepts.
    pub(super) fn query_parameters(&self) -> Vec<&'static str> {
        let mut names = self.accepted(self.row.query);
        names.extend(self.may_have_long_query().then_some("query_in_header"));
        names
    }

    /// Returns the request headers that the operation accepts with `method`.
    pub(super) fn request_headers(&self, method: &Method) -> Vec<&'static str> {
        let mut names = self.accepted(self.row.headers);
        if !self.is_conditional(method) {
            names.retain(|name| !matches!(*name, "If-Match" | "If-None-Match"));
        }
        if !self.has_ranges(method) {
            names.retain(|name| !matches!(*name, "Range" | "If-Range"));
        }
        if has(self.row.query, "r") {
            names.insert(0, "Ringwood-Consistency");
        }
        names.extend(self.may_have_long_query().then_some("Ringwood-Query"));
        names.extend(["Ringwood-Timeout-Ms", "Ringwood-Epoch", "X-Request-Id"]);
        names.extend(self.row.classic_reply.map(|_| "Ringwood-Api-Style"));
        if self.is_data {
            names.extend(["Ringwood-Trace", "traceparent"]);
        }
        names
    }

    pub(super) fn is_conditional(&self, method: &Method) -> bool {
        let is_read = matches!(*method, Method::GET | Method::HEAD);
        has(self.row.headers, "If-Match") && (is_read || self.may_be_strong)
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

    fn accepted(&self, names: &'static str) -> Vec<&'static str> {
        let is_accepted = |name: &&str| self.may_be_strong || !has(self.row.strong_only, name);
        names.split_ascii_whitespace().filter(is_accepted).collect()
    }
}

fn has(list: &str, name: &str) -> bool {
    list.split_ascii_whitespace().any(|one| one == name)
}
