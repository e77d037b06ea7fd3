//! Reads the surface of a build from the outside, as a user would: from its shell completions, its
//! `config show`, and the `/openapi.json`, `/metrics` and `COMMAND` of a cluster of one node.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};
use ringwood_testkit::ports;
use ringwood_testkit::resp::Connection;
use serde_json::Value;

use super::Surface;
use crate::server::Server;
use crate::{http, process};

pub(super) fn surface(binary: &Path, error_reference: &str) -> Result<Surface> {
    let mut surface = Surface::default();
    add_commands(&mut surface, &stdout(binary, &["completions", "bash"])?);
    add_error_codes(&mut surface, error_reference);

    let settings = stdout(binary, &["--output", "json", "config", "show"])?;
    for setting in serde_json::from_str::<Vec<Value>>(&settings)? {
        let key = setting["key"].as_str().context("a setting has no key")?;
        let (section, name) = key.split_once('.').unwrap_or(("root", key));
        surface.add(&format!("config {section}"), name);
    }

    let directory = tempfile::tempdir()?;
    let redis = ports::free_address()?;
    let member = [
        format!("cluster.peer_listen={}", ports::free_address()?),
        format!("resp_listen={redis}"),
    ];
    let mut server = Server::start_with(binary, directory.path(), &member)?;
    add_routes(&mut surface, &http::ask(server.url(), "/openapi.json")?);
    let metrics = http::call("GET", server.url(), "/metrics", "")?;
    add_metrics(&mut surface, &metrics);
    for command in Connection::open(redis)?.call(&["COMMAND"])?.items() {
        let name = command.items().first().context("a command has no name")?;
        surface.add(&format!("redis {}", name.text()), "command");
    }
    server.stop()?;
    Ok(surface)
}

fn stdout(binary: &Path, arguments: &[&str]) -> Result<String> {
    process::stdout(Command::new(binary).args(arguments).env_clear())
}

/// In the completion script, a `case` label names a command, and the next line lists its flags and
/// subcommands.
fn add_commands(surface: &mut Surface, script: &str) {
    let lines = script.lines().map(str::trim);
    for (label, next) in lines.clone().zip(lines.skip(1)) {
        let (Some(label), Some(words)) = (label.strip_suffix(')'), next.strip_prefix("opts="))
        else {
            continue;
        };
        let command = label.replace("__subcmd__", " ");
        if command.contains(" help") {
            continue;
        }
        let words = words.trim_matches('"').split_whitespace();
        for word in words.filter(|word| !word.starts_with(['<', '['])) {
            surface.add(&format!("command {command}"), word);
        }
    }
}

/// Reads table rows that begin with a code in backquotes and its HTTP status.
fn add_error_codes(surface: &mut Surface, page: &str) {
    for row in page.lines().filter_map(|line| line.strip_prefix("| `")) {
        let mut cells = row.split('|').map(|cell| cell.trim_matches([' ', '`']));
        if let (Some(code), Some(status)) = (cells.next(), cells.next())
            && status.parse::<u16>().is_ok()
        {
            surface.add(&format!("error {code}"), status);
        }
    }
}

fn add_metrics(surface: &mut Surface, page: &str) {
    for family in page.lines().filter_map(|line| line.strip_prefix("# TYPE ")) {
        if let Some((name, kind)) = family.split_once(' ') {
            surface.add(&format!("metric {name}"), kind);
        }
    }
}

/// Adds each operation's statuses, parameters (`?name`), request fields (`>name`) and response
/// fields (`<name`).
fn add_routes(surface: &mut Surface, openapi: &Value) {
    for (path, operations) in entries(&openapi["paths"]) {
        for (method, operation) in entries(operations) {
            let subject = format!("route {path} {}", method.to_uppercase());
            let mut names = Vec::new();
            for parameter in operation["parameters"].as_array().into_iter().flatten() {
                names.extend(parameter["name"].as_str().map(|name| format!("?{name}")));
            }
            let mut bodies = vec![(">", &operation["requestBody"])];
            for (status, response) in entries(&operation["responses"]) {
                if status != "default" {
                    names.push(status.clone());
                    bodies.push(("<", response));
                }
            }
            for (prefix, body) in bodies {
                for (_, content) in entries(&body["content"]) {
                    collect_fields(openapi, &content["schema"], prefix, &mut names);
                }
            }
            for name in names {
                surface.add(&subject, &name);
            }
        }
    }
    // Every route has the same error body.
    let mut fields = Vec::new();
    let problem = &openapi["components"]["schemas"]["Problem"];
    collect_fields(openapi, problem, "", &mut fields);
    for field in fields {
        surface.add("problem", &field);
    }
}

/// Collects the dotted path of every field of a schema. Schema names are not part of the surface.
fn collect_fields(openapi: &Value, schema: &Value, prefix: &str, fields: &mut Vec<String>) {
    // A schema may contain itself, so stop at a field that repeats one of its parents.
    let mut path = prefix.trim_start_matches(['<', '>']).rsplit_terminator('.');
    if path.next().is_some_and(|last| path.any(|one| one == last)) {
        return;
    }
    let referenced = schema["$ref"].as_str();
    let referenced = referenced.and_then(|path| openapi.pointer(path.trim_start_matches('#')));
    let branches = ["oneOf", "anyOf", "allOf"].map(|key| schema[key].as_array());
    let branches = branches.into_iter().flatten().flatten();
    for inner in branches.chain(referenced).chain(schema.get("items")) {
        collect_fields(openapi, inner, prefix, fields);
    }
    for (name, inner) in entries(&schema["properties"]) {
        fields.push(format!("{prefix}{name}"));
        collect_fields(openapi, inner, &format!("{prefix}{name}."), fields);
    }
}

fn entries(object: &Value) -> impl Iterator<Item = (&String, &Value)> {
    object.as_object().into_iter().flatten()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn fields_are_found_through_references_arrays_and_alternatives() {
        let reply =
            json!({ "properties": { "rows": { "items": { "$ref": "#/components/Row" } } } });
        let openapi = json!({
            "paths": { "/a": { "get": {
                "parameters": [{ "name": "limit" }],
                "responses": { "200": { "content": { "application/json": { "schema": reply } } } },
            } } },
            "components": { "Row": { "oneOf": [{ "properties": { "key": {} } }] } },
        });
        let mut surface = Surface::default();
        add_routes(&mut surface, &openapi);
        assert_eq!(
            surface.to_string(),
            "route /a GET: 200 <rows <rows.key ?limit\n"
        );
    }
}
