//! Generates the key tables of `docs/reference/configuration.md` from the schema, the defaults and
//! the ranges.

use std::fmt::Write as _;

use super::Sources;
use super::environment::Environment;
use super::ranges::numbers;
use super::schema::Raw;
use crate::reference::check_page;

#[test]
fn configuration_reference_is_up_to_date() {
    let loaded = Sources::default().load_in(&Environment::default(), None);
    let settings = loaded.unwrap().settings(false);
    let mut raw = Raw::default();
    let numbers = numbers(&mut raw);
    let descriptions = descriptions();
    let mut documented: Vec<_> = descriptions.iter().map(|(key, _)| key).collect();
    let mut existing: Vec<_> = settings.iter().map(|setting| &setting.key).collect();
    documented.sort();
    existing.sort();
    assert_eq!(documented, existing, "every key needs a doc comment");

    let mut page = String::new();
    let mut current = None;
    for (key, description) in &descriptions {
        let section = key.split_once('.').map(|(section, _)| section);
        if current.replace(section) != Some(section) {
            let title = section.map_or("Top level".to_owned(), |name| format!("`[{name}]`"));
            let head = "| Key | Default | Range | Description |\n|---|---|---|---|";
            writeln!(page, "\n### {title}\n\n{head}").unwrap();
        }
        let default = &settings.iter().find(|one| one.key == *key).unwrap().value;
        let range = numbers.iter().find(|number| number.key == key);
        let range = range.map(ToString::to_string).unwrap_or_default();
        writeln!(page, "| `{key}` | `{default}` | {range} | {description} |").unwrap();
    }
    check_page("configuration.md", &page);
}

/// Returns each key with the doc comment of its field, in source order. The fields of the struct
/// `RawLimits` are the keys `limits.*`.
fn descriptions() -> Vec<(String, String)> {
    let mut descriptions = Vec::new();
    let (mut section, mut comment) = (String::new(), Vec::new());
    for line in include_str!("schema.rs").lines().map(str::trim) {
        if let Some(text) = line.strip_prefix("/// ") {
            comment.push(text);
            continue;
        }
        if let Some(name) = line.strip_prefix("pub(crate) struct Raw") {
            section = name.trim_end_matches(" {").to_lowercase();
        } else if let Some((field, _)) = line.trim_start_matches("pub(super) ").split_once(':')
            && !comment.is_empty()
        {
            let key = format!("{section}.{field}");
            descriptions.push((key.trim_start_matches('.').to_owned(), comment.join(" ")));
        }
        comment.clear();
    }
    descriptions
}
