//! Generates the key tables of `docs/reference/configuration.md` from the rows of the schema.

use std::fmt::Write as _;

use super::Sources;
use super::environment::Environment;
use super::schema::Raw;
use crate::reference::check_page;

#[test]
fn configuration_reference_is_up_to_date() {
    let loaded = Sources::default().load_in(&Environment::default(), None);
    let settings = loaded.unwrap().settings(false);
    let mut raw = Raw::default();
    let mut page = String::new();
    let mut current = None;
    for row in raw.rows() {
        let key = row.key;
        let section = key.split_once('.').map(|(section, _)| section);
        if current.replace(section) != Some(section) {
            let title = section.map_or("Top level".to_owned(), |name| format!("`[{name}]`"));
            let head = "| Key | Default | Range | Description |\n|---|---|---|---|";
            writeln!(page, "\n### {title}\n\n{head}").unwrap();
        }
        let default = &settings.iter().find(|one| one.key == key).unwrap().value;
        let range = row.valid_values().unwrap_or_default();
        let description = row.description.trim();
        writeln!(page, "| `{key}` | `{default}` | {range} | {description} |").unwrap();
    }
    check_page("configuration.md", &page);
}
