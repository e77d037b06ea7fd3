//! Siblings, counters and sets on the command line and through export and import.

use std::fs;

use crate::support::Server;

#[test]
fn siblings_are_shown_and_resolved() {
    let directory = tempfile::tempdir().unwrap();
    let server = Server::start(directory.path());
    let made = server.run(&["namespace", "create", "carts", "--conflicts", "siblings"]);
    assert_eq!(made.code, 0, "{made:?}");
    let run = |arguments: &[&str]| server.run(&[&["-n", "carts"], arguments].concat());
    assert_eq!(run(&["put", "ada", "milk"]).code, 0);
    assert_eq!(run(&["put", "ada", "bread"]).code, 0);
    let get = run(&["get", "ada"]);
    assert_eq!(
        (get.code, get.out.as_str()),
        (4, ""),
        "no list is taken for a value"
    );
    for reported in ["  milk", "  bread", "SIBLINGS", "--context"] {
        assert!(get.err.contains(reported), "{reported}: {get:?}");
    }
    assert!(
        get.err.contains("2 values") && !get.err.contains("?version="),
        "{get:?}"
    );
    let all = run(&["-o", "json", "get", "ada"]);
    let all = all.json();
    assert_eq!(all["values"].as_array().unwrap().len(), 2);
    assert_eq!(run(&["scan"]).out, "ada\tbread\nada\tmilk\n");

    let export = directory.path().join("carts.ndjson");
    let export = export.to_str().unwrap();
    assert_eq!(run(&["export", "ndjson", export]).code, 0);
    let context = all["context"].as_str().unwrap();
    assert_eq!(run(&["put", "ada", "both", "--context", context]).code, 0);
    assert_eq!(run(&["get", "ada"]).out, "both");
    assert_eq!(run(&["delete", "ada"]).code, 0);
    for _ in 0..2 {
        let import = run(&["import", "ndjson", export]);
        assert_eq!(
            import.code,
            0,
            "{import:?} of {:?}",
            fs::read_to_string(export)
        );
    }
    let mut lines: Vec<_> = run(&["scan"]).out.lines().map(str::to_owned).collect();
    lines.sort_unstable();
    assert_eq!(
        lines,
        ["ada\tbread", "ada\tmilk"],
        "imported twice, they are as they were"
    );
}

#[test]
fn counters_and_sets_need_no_resolving() {
    let directory = tempfile::tempdir().unwrap();
    let server = Server::start(directory.path());
    assert_eq!(server.run(&["counter", "get", "hits"]).code, 3);
    assert_eq!(server.run(&["counter", "add", "hits"]).out, "1\n");
    assert_eq!(server.run(&["counter", "add", "hits", "-5"]).out, "-4\n");
    let get = server.run(&["-o", "json", "counter", "get", "hits"]);
    assert_eq!(get.json(), serde_json::json!({ "value": -4 }));

    assert_eq!(server.run(&["set", "add", "tags", "b", "a"]).code, 0);
    let set = server.run(&["-o", "json", "set", "get", "tags"]).json();
    assert_eq!(server.run(&["set", "add", "tags", "b"]).code, 0);
    let context = set["context"].as_str().unwrap();
    let removed = server.run(&["set", "remove", "tags", "a", "b", "--context", context]);
    assert_eq!(removed.code, 0, "{removed:?}");
    assert_eq!(server.run(&["set", "get", "tags"]).out, "b\n");

    // Counters and sets keep their values when imported into another namespace.
    for (namespace, conflicts) in [("counters", "pn-counter"), ("sets", "or-set")] {
        let file = directory.path().join(namespace);
        let file = file.to_str().unwrap();
        assert_eq!(
            server
                .run(&["-n", namespace, "export", "ndjson", file])
                .code,
            0
        );
        let create = ["namespace", "create", "copy", "--conflicts", conflicts];
        assert_eq!(server.run(&create).code, 0);
        for _ in 0..2 {
            let import = server.run(&["-n", "copy", "import", "ndjson", file]);
            assert_eq!(import.code, 0, "{import:?}");
        }
        let copied = match namespace {
            "sets" => server.run(&["-n", "copy", "set", "get", "tags"]),
            _ => server.run(&["-n", "copy", "counter", "get", "hits"]),
        };
        assert_eq!(copied.out, if namespace == "sets" { "b\n" } else { "-4\n" });
        assert_eq!(server.run(&["namespace", "drop", "copy", "--yes"]).code, 0);
    }
}
