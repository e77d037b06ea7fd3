//! Builds the schemas of namespace policies from the table of their fields.

use ringwood_node::{FieldAccess, FieldChange, FieldKind, FieldScope, Policy, PolicyField};
use serde_json::{Value, json};
use utoipa::openapi::extensions::ExtensionsBuilder;
use utoipa::openapi::schema::{SchemaType, Type};
use utoipa::openapi::{KnownFormat, Object, ObjectBuilder, SchemaFormat};

/// Sets the properties of the schema `Policy`.
pub(super) fn describe(schema: &mut Object) {
    let default = json!(Policy::default());
    let is_visible = |field: &&PolicyField| field.access != FieldAccess::Hidden;
    for field in Policy::FIELDS.iter().filter(is_visible) {
        let property = property(field, default[field.name].is_null());
        schema.properties.insert(field.name.into(), property.into());
    }
}

/// Sets the properties of the schema `PolicyChange`.
pub(super) fn describe_change(schema: &mut Object) {
    for field in Policy::FIELDS.iter().filter(|field| field.is_editable()) {
        let extensions = ExtensionsBuilder::new().add("x-ringwood-editor", editor(field));
        let mut property = property(field, true).extensions(Some(extensions.build()));
        if field.change == FieldChange::SetOrClear {
            let about = format!("{} `null` restores the default.", field.about);
            property = property.description(Some(about));
        }
        schema.properties.insert(field.name.into(), property.into());
    }
}

fn property(field: &PolicyField, is_nullable: bool) -> ObjectBuilder {
    use FieldKind::{Bytes, Choice, Count, Rate, Seconds, Switch, Text};
    let (kind, format) = match field.kind {
        Switch => (Type::Boolean, None),
        Text | Choice(_) => (Type::String, None),
        Count => (Type::Integer, Some(KnownFormat::Int32)),
        Seconds | Bytes | Rate => (Type::Integer, Some(KnownFormat::Int64)),
    };
    ObjectBuilder::new()
        .schema_type(match is_nullable {
            true => SchemaType::Array(vec![kind, Type::Null]),
            false => SchemaType::Type(kind),
        })
        .minimum(format.is_some().then_some(0))
        .format(format.map(SchemaFormat::KnownFormat))
        .description(Some(field.about))
}

/// Returns the properties that the console's editor needs. They are an extension, because generated
/// clients would send a `default`, and would reject the later values of an `enum`.
fn editor(field: &PolicyField) -> Value {
    json!({
        "choices": match field.kind {
            FieldKind::Choice(names) => Some(names),
            _ => None,
        },
        "clearable": field.change == FieldChange::SetOrClear,
        "fallback": field.fallback,
        "min": field.range.as_ref().map(|(range, _)| range.start()),
        "scope": match field.scope {
            FieldScope::All => "all",
            FieldScope::Eventual(_) => "eventual",
            FieldScope::Strong => "strong",
            FieldScope::Splitting => "splitting",
        },
        "tenant": field.access == FieldAccess::Tenant,
    })
}
