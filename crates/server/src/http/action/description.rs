//! The part of an action's row that only the OpenAPI document uses.

use std::borrow::Cow;

use utoipa::ToSchema;
use utoipa::openapi::{RefOr, Schema};

/// The request headers of a put or a delete.
pub(crate) const KEY_WRITE: &str = "Ringwood-Context If-Match If-None-Match Idempotency-Key";
/// The response headers of a write in a strong namespace.
pub(crate) const STRONG_WRITE_REPLY: &str =
    "Ringwood-Replicas Ringwood-Revision Idempotent-Replayed";

/// The bodies, parameters and headers of an action. White space separates the names in a list, and
/// `openapi::parameters` explains each name.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Description {
    pub(crate) summary: &'static str,
    pub(crate) body: Shape,
    pub(crate) reply: Shape,
    /// The request body under `/api/v1`, if it differs.
    pub(crate) compat_body: Shape,
    /// The response body under `/api/v1`, if it differs.
    pub(crate) compat_reply: Shape,
    /// The body of the 200 response in the classic style, if the action has that style.
    pub(crate) classic_reply: Option<Shape>,
    pub(crate) status: &'static str,
    /// Whether an ownerless write has the status 202 and no body.
    pub(crate) may_be_held: bool,
    pub(crate) query: &'static str,
    pub(crate) headers: &'static str,
    pub(crate) reply_headers: &'static str,
}

/// The values of the fields that a row omits.
pub(crate) const DEFAULTS: Description = Description {
    summary: "",
    body: Shape::Nothing,
    reply: Shape::Nothing,
    compat_body: Shape::Nothing,
    compat_reply: Shape::Nothing,
    classic_reply: None,
    status: "200",
    may_be_held: false,
    query: "",
    headers: "",
    reply_headers: "",
};

/// The type of a request or response body.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Shape {
    Json(Collect),
    OptionalJson(Collect),
    Lines(Collect),
    /// A JSON object without a schema.
    AnyJson,
    Problem,
    Bytes,
    Text,
    Nothing,
}

/// Returns the name of a type. If it gets a list, it adds all schemas that the type needs.
type Collect = fn(Option<&mut Vec<(String, RefOr<Schema>)>>) -> Cow<'static, str>;

pub(crate) const fn json<T: ToSchema>() -> Shape {
    Shape::Json(collect::<T>)
}

/// Like [`json`], for a request body that may be omitted.
pub(crate) const fn optional_json<T: ToSchema>() -> Shape {
    Shape::OptionalJson(collect::<T>)
}

/// Describes newline-delimited JSON whose lines have the type `T`.
pub(crate) const fn json_lines<T: ToSchema>() -> Shape {
    Shape::Lines(collect::<T>)
}

fn collect<T: ToSchema>(schemas: Option<&mut Vec<(String, RefOr<Schema>)>>) -> Cow<'static, str> {
    if let Some(schemas) = schemas {
        schemas.push((T::name().into_owned(), T::schema()));
        T::schemas(schemas);
    }
    T::name()
}
