//! Generates the OpenAPI document from the route table and the body types of `ringwood-api`.

mod operations;
mod schemas;

use std::sync::OnceLock;

use bytes::Bytes;
use hyper::Method;
use utoipa::openapi::path::{OperationBuilder, Parameter, ParameterBuilder, ParameterIn};
use utoipa::openapi::request_body::{RequestBody, RequestBodyBuilder};
use utoipa::openapi::schema::{KnownFormat, Schema, SchemaFormat, Type};
use utoipa::openapi::security::SecurityRequirement;
use utoipa::openapi::{
    ContentBuilder, HttpMethod, InfoBuilder, ObjectBuilder, OpenApiBuilder, Paths, Ref, RefOr,
    Required, Response, ResponseBuilder,
};

use self::operations::{Shape, describe};
use self::schemas::{TOKEN, components};
use super::routes::{Action, RESOURCES};

/// Returns the document as JSON. It is built on first use.
pub(crate) fn document() -> Bytes {
    static DOCUMENT: OnceLock<Bytes> = OnceLock::new();
    let make = || {
        Bytes::from(
            build()
                .to_pretty_json()
                .expect("the description serializes"),
        )
    };
    DOCUMENT.get_or_init(make).clone()
}

fn build() -> utoipa::openapi::OpenApi {
    let mut paths = Paths::new();
    for resource in RESOURCES {
        for path in resource.paths {
            for (method, action) in resource.methods {
                add(&mut paths, path, method, *action);
                if *method == Method::GET {
                    add(&mut paths, path, &Method::HEAD, *action);
                }
            }
        }
    }
    let info = InfoBuilder::new()
        .title("Ringwood")
        .version(env!("CARGO_PKG_VERSION"))
        .description(Some(
            "A distributed key-value store. Keys in paths are percent-encoded bytes.",
        ));
    OpenApiBuilder::new()
        .info(info)
        .paths(paths)
        // A token is required only if the server is configured with tokens.
        .security(Some([
            SecurityRequirement::new(TOKEN, [""; 0]),
            SecurityRequirement::default(),
        ]))
        .components(Some(components()))
        .build()
}

fn add(paths: &mut Paths, path: &str, method: &Method, action: Action) {
    let described = describe(action);
    let mut operation = OperationBuilder::new()
        .operation_id(Some(operation_id(path, method, action)))
        .summary(Some(described.summary))
        .request_body(request_body(described.body))
        .response(described.status, reply(described.reply))
        .response("default", problem());
    for name in ["ns", "key"] {
        if path.contains(&format!("{{{name}}}")) {
            operation = operation.parameter(parameter(name, ParameterIn::Path));
        }
    }
    for name in described.query {
        operation = operation.parameter(parameter(name, ParameterIn::Query));
    }
    if action.is_health_check() {
        operation = operation.security(SecurityRequirement::default());
    }
    if described.query.contains(&"r") {
        operation = operation.parameter(parameter("Ringwood-Consistency", ParameterIn::Header));
    }
    let method = match *method {
        Method::GET => HttpMethod::Get,
        Method::HEAD => HttpMethod::Head,
        Method::PUT => HttpMethod::Put,
        Method::POST => HttpMethod::Post,
        _ => HttpMethod::Delete,
    };
    paths.add_path_operation(path, vec![method], operation);
}

/// Returns a unique id. It includes the path, because most actions have several paths.
fn operation_id(path: &str, method: &Method, action: Action) -> String {
    let place: String = path
        .chars()
        .map(|c| if c.is_ascii_alphanumeric() { c } else { '_' })
        .collect();
    format!("{}_{method}{place}", action.name())
}

fn parameter(name: &str, place: ParameterIn) -> Parameter {
    let required = match place {
        ParameterIn::Path => Required::True,
        _ => Required::False,
    };
    let (kind, about) = match name {
        "ns" => (Type::String, "The namespace"),
        "key" if place == ParameterIn::Query => (Type::String, "The key"),
        "key" => (
            Type::String,
            "The key: the rest of the path, percent-encoded",
        ),
        "key64" => (
            Type::String,
            "The key in base64url, instead of the plain key",
        ),
        "r" => (
            Type::Integer,
            "The number of replicas that must respond to a read",
        ),
        "w" => (
            Type::Integer,
            "The number of replicas that must acknowledge a write",
        ),
        "sloppy" => (
            Type::Boolean,
            "Whether hints count towards the write quorum (sloppy quorum)",
        ),
        "Ringwood-Consistency" => (Type::String, "The consistency level: one, quorum or all"),
        "ttl" => (Type::String, "The time to live in seconds, or never"),
        "durability" => (
            Type::String,
            "When the write is acknowledged: synced or buffered",
        ),
        "encoding" => (
            Type::String,
            "The encoding of values in JSON: base64 or utf8",
        ),
        "start" => (Type::String, "The first key of the range (inclusive)"),
        "end" => (Type::String, "The end of the range (exclusive)"),
        "prefix" => (Type::String, "Return only keys with this prefix"),
        "limit" => (Type::Integer, "The maximum number of items in the page"),
        "cursor" => (Type::String, "The cursor from the previous page"),
        "reverse" => (Type::Boolean, "Scan in descending key order"),
        "namespace" => (Type::String, "The namespace, if not the default one"),
        "versions" => (Type::Boolean, "Read the stored version from each replica"),
        "keys_only" => (Type::Boolean, "Omit the values"),
        _ => unreachable!("every parameter of the table is described"),
    };
    ParameterBuilder::new()
        .name(name)
        .parameter_in(place)
        .required(required)
        .description(Some(about))
        .schema(Some(ObjectBuilder::new().schema_type(kind)))
        .build()
}

fn request_body(shape: Shape) -> Option<RequestBody> {
    let (kind, schema) = content(shape)?;
    let content = ContentBuilder::new().schema(Some(schema)).build();
    Some(
        RequestBodyBuilder::new()
            .content(kind, content)
            .required(Some(Required::True))
            .build(),
    )
}

fn reply(shape: Shape) -> Response {
    let response = ResponseBuilder::new().description("Success");
    match content(shape) {
        None => response.build(),
        Some((kind, schema)) => {
            let content = ContentBuilder::new().schema(Some(schema)).build();
            response.content(kind, content).build()
        }
    }
}

fn problem() -> Response {
    let schema = RefOr::<Schema>::Ref(Ref::from_schema_name("Problem"));
    ResponseBuilder::new()
        .description("An error; see the field `code`")
        .content(
            "application/problem+json",
            ContentBuilder::new().schema(Some(schema)).build(),
        )
        .build()
}

fn content(shape: Shape) -> Option<(&'static str, RefOr<Schema>)> {
    let string = ObjectBuilder::new().schema_type(Type::String);
    match shape {
        Shape::Nothing => None,
        Shape::Text => Some(("text/plain", string.into())),
        Shape::Bytes => {
            let format = SchemaFormat::KnownFormat(KnownFormat::Binary);
            Some((
                "application/octet-stream",
                string.format(Some(format)).into(),
            ))
        }
        Shape::Json("OpenApi") => {
            let object = ObjectBuilder::new().schema_type(Type::Object);
            Some(("application/json", object.into()))
        }
        Shape::Json(name) => Some(("application/json", RefOr::Ref(Ref::from_schema_name(name)))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::Value;

    fn parsed() -> Value {
        serde_json::from_slice(&document()).unwrap()
    }

    /// Collects every `$ref` inside `value`.
    fn references(value: &Value, found: &mut Vec<String>) {
        match value {
            Value::Object(fields) => {
                for (name, field) in fields {
                    match field.as_str() {
                        Some(target) if name == "$ref" => found.push(target.to_owned()),
                        _ => references(field, found),
                    }
                }
            }
            Value::Array(items) => items.iter().for_each(|item| references(item, found)),
            _ => {}
        }
    }

    #[test]
    fn every_route_is_described_and_nothing_else() {
        let document = parsed();
        let described = document["paths"].as_object().unwrap();
        let mut routes = 0;
        for resource in RESOURCES {
            for path in resource.paths {
                let operations = described[*path].as_object().unwrap();
                for (method, _) in resource.methods {
                    let method = method.as_str().to_lowercase();
                    assert!(operations.contains_key(&method), "{method} {path}");
                    routes += if method == "get" { 2 } else { 1 };
                }
            }
        }
        let operations = described
            .values()
            .map(|path| path.as_object().unwrap().len());
        assert_eq!(operations.sum::<usize>(), routes);
    }

    #[test]
    fn every_reference_leads_to_a_schema_and_operations_have_names_of_their_own() {
        let document = parsed();
        let mut found = Vec::new();
        references(&document, &mut found);
        assert!(found.len() > 20);
        for reference in found {
            let pointer = reference.strip_prefix('#').unwrap();
            assert!(document.pointer(pointer).is_some(), "{reference}");
        }
        let paths = document["paths"].as_object().unwrap();
        let mut names: Vec<_> = paths
            .values()
            .flat_map(|path| path.as_object().unwrap().values())
            .map(|operation| operation["operationId"].as_str().unwrap())
            .collect();
        let all = names.len();
        names.sort_unstable();
        names.dedup();
        assert_eq!(names.len(), all);
    }
}
