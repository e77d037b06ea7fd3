//! Reads the gRPC surface from the descriptors of the `.proto` files.
//!
//! A field is recorded together with its number and type, so a change to either counts as a removal.

use std::fs;
use std::path::Path;

use anyhow::Result;
use protox::prost_reflect::{FieldDescriptor, Kind, MessageDescriptor};

use super::Surface;

/// Adds the methods, fields and enum values of the package `ringwood.v1` below `include`.
pub(super) fn add(surface: &mut Surface, include: &Path) -> Result<()> {
    let mut compiler = protox::Compiler::new([include])?;
    for entry in fs::read_dir(include.join("ringwood/v1"))? {
        compiler.open_file(Path::new("ringwood/v1").join(entry?.file_name()))?;
    }
    let pool = compiler.descriptor_pool();
    for service in pool.services() {
        for method in service.methods() {
            let input = body(&method.input(), method.is_client_streaming());
            let output = body(&method.output(), method.is_server_streaming());
            let signature = format!("{}({input})>{output}", method.name());
            surface.add(&format!("grpc service {}", service.full_name()), &signature);
        }
    }
    for message in pool.all_messages() {
        let subject = format!("grpc message {}", message.full_name());
        for field in message.fields() {
            surface.add(&subject, &describe(&field));
        }
    }
    for enumeration in pool.all_enums() {
        let subject = format!("grpc enum {}", enumeration.full_name());
        for value in enumeration.values() {
            surface.add(&subject, &format!("{}={}", value.name(), value.number()));
        }
    }
    Ok(())
}

fn body(message: &MessageDescriptor, is_stream: bool) -> String {
    format!("{}{}", message.name(), if is_stream { "*" } else { "" })
}

/// Returns `name=number/type`, followed by `*` for a repeated field or `|name` for its `oneof`.
fn describe(field: &FieldDescriptor) -> String {
    let kind = match field.kind() {
        Kind::Message(message) => message.name().to_owned(),
        Kind::Enum(enumeration) => enumeration.name().to_owned(),
        scalar => format!("{scalar:?}"),
    };
    let suffix = match field.containing_oneof() {
        Some(oneof) => format!("|{}", oneof.name()),
        None if field.is_list() => "*".to_owned(),
        None => String::new(),
    };
    format!("{}={}/{kind}{suffix}", field.name(), field.number())
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: &str = "syntax = 'proto3'; package ringwood.v1;
        service Kv { rpc Scan(Key) returns (stream Key); }
        message Key { bytes key = 1; repeated Mode modes = 2; optional uint32 ttl = 3; }
        enum Mode { NONE = 0; STRONG = 4; }";

    fn surface(text: &str) -> Surface {
        let include = tempfile::tempdir().unwrap();
        let package = include.path().join("ringwood/v1");
        fs::create_dir_all(&package).unwrap();
        fs::write(package.join("kv.proto"), text).unwrap();
        let mut surface = Surface::default();
        add(&mut surface, include.path()).unwrap();
        surface
    }

    #[test]
    fn incompatible_changes_count_as_removals() {
        let lost = |old, new| surface(FILE).without(&surface(&FILE.replace(old, new)));
        for (old, new) in [
            ("Scan", "List"),
            ("stream ", ""),
            ("key = 1", "key = 9"),
            ("key = 1", "name = 1"),
            ("bytes", "string"),
            ("repeated ", ""),
            ("optional ", ""),
            ("= 4", "= 5"),
        ] {
            assert_eq!(lost(old, new).names().count(), 1, "{old} to {new}");
        }
        assert!(lost("= 3;", "= 3; bool added = 7;").is_empty());
    }
}
