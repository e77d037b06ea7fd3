//! Collects the JSON schemas of all bodies, and the security scheme, for the OpenAPI document.

use std::collections::BTreeMap;

use ringwood_api::error::{Code, ProblemBody};
use ringwood_api::json;
use serde::Serialize;
use utoipa::ToSchema;
use utoipa::openapi::schema::{AdditionalProperties, Components, ComponentsBuilder, Schema, Type};
use utoipa::openapi::security::{HttpAuthScheme, HttpBuilder, SecurityScheme};
use utoipa::openapi::{ArrayBuilder, Object, ObjectBuilder, Ref, RefOr};

use super::policy;
use crate::http::action::Action;
use crate::http::action::description::{Shape, json};
use crate::http::response::json::to_vec;

/// The name of the bearer token scheme in the document.
pub(super) const TOKEN: &str = "token";

pub(super) fn components(actions: &[Action]) -> Components {
    let rows = actions.iter().map(|action| &action.description);
    let classic = rows.clone().filter_map(|row| row.classic_reply);
    let bodies = rows.flat_map(|row| [row.body, row.reply, row.compat_body, row.compat_reply]);
    let mut all = Vec::new();
    for body in bodies
        .chain(classic)
        .chain([json::<ProblemBody>(), json::<json::Policy>()])
    {
        if let Shape::Json(collect) | Shape::OptionalJson(collect) | Shape::Lines(collect) = body {
            collect(Some(&mut all));
        }
    }
    let mut schemas = Schemas::default();
    schemas.0.extend(all);
    policy::describe(schemas.object("Policy"));
    policy::describe_change(schemas.object("PolicyChange"));
    schemas.add_requested_policy();
    schemas.require_fields::<json::RingReply>();
    schemas.require_fields::<json::RingNode>();
    schemas.require_fields::<json::RingNamespace>();
    schemas.require_fields::<json::LeadershipReply>();
    schemas.require_fields::<json::NodeReply>();
    schemas.require_fields::<json::LimitsReply>();
    schemas.require_fields::<json::CheckpointState>();
    schemas.require_fields::<json::ClusterReply>();
    schemas.require_fields::<json::FaultRow>();
    schemas.require_fields::<json::BlockedRow>();
    schemas.require_fields::<json::NodeRow>();
    schemas.require_fields::<json::RegionRow>();
    schemas.require_fields::<json::Progress>();
    schemas.require_fields::<json::ShardsSummary>();
    schemas.require_fields::<json::ShardRow>();
    schemas.require_fields::<json::Policy>();
    schemas.complete_problem();
    let scheme = HttpBuilder::new()
        .scheme(HttpAuthScheme::Bearer)
        .description(Some(
            "One of the server's tokens, if it requires authentication",
        ));
    ComponentsBuilder::new()
        .security_scheme(TOKEN, SecurityScheme::Http(scheme.build()))
        .schemas_from_iter(schemas.0)
        .build()
}

#[derive(Default)]
struct Schemas(BTreeMap<String, RefOr<Schema>>);

impl Schemas {
    /// Marks the non-null fields of `T` as required and omits their defaults. The defaults exist
    /// only so that clients can read older servers; this server always sends these fields.
    fn require_fields<T: ToSchema + Serialize + Default>(&mut self) {
        // `serde_json::to_value` would compile a second serializer for each type.
        self.require_fields_of(&T::name(), &to_vec(&T::default(), 0));
    }

    fn require_fields_of(&mut self, name: &str, sample: &[u8]) {
        let sample: serde_json::Value = serde_json::from_slice(sample).expect("the sample is JSON");
        let object = self.object(name);
        remove_defaults(object);
        let names = object.properties.keys();
        object.required = names
            .filter(|name| !sample[name].is_null())
            .cloned()
            .collect();
    }

    /// Gives the policy in a request its own schema, in which every field is optional.
    fn add_requested_policy(&mut self) {
        const NAME: &str = "RequestedPolicy";
        let mut policy = self.object("Policy").clone();
        remove_defaults(&mut policy);
        policy.description = Some("The policy. Omitted fields get their defaults.".to_owned());
        policy.additional_properties = Some(Box::new(AdditionalProperties::FreeForm(false)));
        self.0.insert(NAME.to_owned(), policy.into());
        let fields = &mut self.object("CreateBody").properties;
        fields.insert("policy".to_owned(), Ref::from_schema_name(NAME).into());
    }

    /// Adds the codes, and the extension members that only some problems have.
    fn complete_problem(&mut self) {
        let fields = &mut self.object("Problem").properties;
        // The codes are examples, because an `enum` would make each new code a breaking change.
        if let Some(RefOr::T(Schema::Object(code))) = fields.get_mut("code") {
            code.examples = Code::ALL.iter().map(|code| code.as_str().into()).collect();
        }
        let values = ArrayBuilder::new()
            .items(Ref::from_schema_name("EntryReply"))
            .description(Some("For `SIBLINGS`: all values of the key."));
        fields.insert("values".to_owned(), values.into());
        for (name, about) in [
            ("error", "the same as `title`"),
            ("key", "the key, if it is UTF-8"),
            ("key64", "the key in base64url, if it is not UTF-8"),
        ] {
            let field = ObjectBuilder::new()
                .schema_type(Type::String)
                .description(Some(format!("For a missing key under `/api/v1`: {about}.")));
            fields.insert(name.to_owned(), field.into());
        }
    }

    fn object(&mut self, name: &str) -> &mut Object {
        match self.0.get_mut(name) {
            Some(RefOr::T(Schema::Object(object))) => object,
            _ => unreachable!("{name} was added as an object"),
        }
    }
}

fn remove_defaults(object: &mut Object) {
    object.default = None;
    for property in object.properties.values_mut() {
        match property {
            RefOr::T(Schema::Object(schema)) => schema.default = None,
            RefOr::T(Schema::Array(schema)) => schema.default = None,
            RefOr::T(Schema::OneOf(schema)) => schema.default = None,
            RefOr::Ref(reference) => reference.default = None,
            _ => {}
        }
    }
}
