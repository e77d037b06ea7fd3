//! Collects the JSON schemas of all bodies, and the security scheme, for the OpenAPI document.

use std::collections::BTreeMap;

use ringwood_api::error::{Code, ProblemBody};
use ringwood_api::json;
use serde::Serialize;
use utoipa::ToSchema;
use utoipa::openapi::RefOr;
use utoipa::openapi::schema::{Components, ComponentsBuilder, Schema};
use utoipa::openapi::security::{HttpAuthScheme, HttpBuilder, SecurityScheme};

/// The name of the bearer token scheme in the document.
pub(super) const TOKEN: &str = "token";

pub(super) fn components() -> Components {
    let mut schemas = Schemas::default();
    schemas.add::<ProblemBody>();
    schemas.add::<json::PutBody>();
    schemas.add::<json::WriteReply>();
    schemas.add::<json::EntryReply>();
    schemas.add::<json::PageReply>();
    schemas.add::<json::BatchBody>();
    schemas.add::<json::BatchReply>();
    schemas.add::<json::CountBody>();
    schemas.add::<json::CounterReply>();
    schemas.add::<json::SetBody>();
    schemas.add::<json::SetReply>();
    schemas.add::<json::CreateBody>();
    schemas.add::<json::NamespaceReply>();
    schemas.add::<json::NamespaceList>();
    schemas.add::<json::DropReply>();
    schemas.add::<json::NodeReply>();
    schemas.add::<json::CheckpointBody>();
    schemas.add::<json::CheckpointReply>();
    schemas.add::<json::VerifyReply>();
    schemas.add::<json::ClusterReply>();
    schemas.add::<json::NodesReply>();
    schemas.add::<json::PartitionsReply>();
    schemas.add::<json::MovesReply>();
    schemas.add::<json::WhereReply>();
    schemas.add::<json::PlanReply>();
    schemas.add::<json::ApplyBody>();
    schemas.add::<json::NodeBody>();
    schemas.add::<json::ReplaceBody>();
    schemas.add::<json::ChangeReply>();
    schemas.add::<json::RepairReply>();
    schemas.add::<json::SettingsReply>();
    schemas.add::<json::SettingsBody>();
    schemas.add::<json::Policy>();
    schemas.add::<json::PolicyChange>();
    schemas.require_fields::<json::NodeReply>();
    schemas.require_fields::<json::LimitsReply>();
    schemas.require_fields::<json::CheckpointState>();
    schemas.require_fields::<json::ClusterReply>();
    schemas.require_fields::<json::NodeRow>();
    schemas.require_fields::<json::Progress>();
    schemas.require_fields::<json::Policy>();
    schemas.list_error_codes();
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
    /// Adds the schema of `T` and the schemas that it refers to.
    fn add<T: ToSchema>(&mut self) {
        let mut all = vec![(T::name().into_owned(), T::schema())];
        T::schemas(&mut all);
        self.0.extend(all);
    }

    /// Marks the non-null fields of `T` as required and omits their defaults. The defaults exist
    /// only so that clients can read older servers; this server always sends these fields.
    fn require_fields<T: ToSchema + Serialize + Default>(&mut self) {
        let sample = serde_json::to_value(T::default()).expect("response types always serialize");
        if let Some(RefOr::T(Schema::Object(object))) = self.0.get_mut(&*T::name()) {
            for property in object.properties.values_mut() {
                if let RefOr::T(Schema::Object(property)) = property {
                    property.default = None;
                }
            }
            let names = object.properties.keys();
            object.required = names
                .filter(|name| !sample[name].is_null())
                .cloned()
                .collect();
        }
    }

    /// Lists the codes as examples. An `enum` would make each new code a breaking change.
    fn list_error_codes(&mut self) {
        if let Some(RefOr::T(Schema::Object(problem))) = self.0.get_mut("Problem")
            && let Some(RefOr::T(Schema::Object(code))) = problem.properties.get_mut("code")
        {
            code.examples = Code::ALL.iter().map(|code| code.as_str().into()).collect();
        }
    }
}
