//! Reads the TOML configuration file.
//!
//! A value without quotes is interpreted by its key, from the text that the user wrote. So
//! `zone = 1.10` is the zone `1.10`, although TOML would make it the number 1.1.

use std::path::Path;

use figment::value::{Dict, Value};
use ringwood_cli_core::text_input;
use toml::Spanned;
use toml::de::{DeTable, DeValue};

use super::error::ConfigError;
use super::keys::Kind;

/// Returns the keys and values of a file.
pub(super) fn read(path: &Path) -> Result<Dict, ConfigError> {
    let invalid = |why: String| ConfigError::File {
        path: path.to_owned(),
        why: why.trim_end().to_owned(),
    };
    let text = text_input::read_to_string(path).map_err(|error| invalid(error.to_string()))?;
    let table = DeTable::parse(&text).map_err(|error| invalid(error.to_string()))?;
    Ok(convert_table("", table.get_ref(), &text))
}

fn convert_table(prefix: &str, table: &DeTable<'_>, source: &str) -> Dict {
    let entries = table.iter().map(|(name, value)| {
        let name = name.get_ref().to_string();
        let value = convert(&format!("{prefix}{name}"), value, source);
        (name, value)
    });
    entries.collect()
}

fn convert(key: &str, value: &Spanned<DeValue<'_>>, source: &str) -> Value {
    let written = || source.get(value.span()).unwrap_or_default();
    match (value.get_ref(), Kind::of(key)) {
        (DeValue::Table(table), _) => convert_table(&format!("{key}."), table, source).into(),
        (DeValue::Array(items), _) => {
            let items = items.iter().map(|item| convert(key, item, source));
            items.collect::<Vec<_>>().into()
        }
        (DeValue::String(text), kind @ (Kind::Switch | Kind::Count)) => kind.interpret(text),
        (DeValue::String(text), _) => text.to_string().into(),
        (_, Kind::Text | Kind::List) => written().into(),
        (DeValue::Integer(number), Kind::Count | Kind::Quantity) => {
            let number = i64::from_str_radix(number.as_str(), number.radix());
            number.map_or_else(|_| written().into(), Value::from)
        }
        (DeValue::Float(number), Kind::Quantity) => {
            let number = number.as_str().parse::<f64>();
            number.map_or_else(|_| written().into(), Value::from)
        }
        (_, kind) => kind.interpret(written()),
    }
}
