//! `import csv` and `export csv`: dialects, spreadsheet safety and exact round trips.

use std::fs;

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use serde_json::{Value, json};

use crate::input_files::{assert_reports, utf16};
use crate::support::{Server, run};

#[test]
fn tables_are_imported_as_spreadsheets_save_them() {
    let (_directory, server) = Server::temporary();
    let tables: [(Vec<u8>, &str); 7] = [
        ("key,value\n007,Zoë".into(), "Zoë"),
        ("\u{feff}Key;Value;\r\n007;1,50;\r\n;;\r\n".into(), "1,50"),
        (utf16("VALUE\tKEY\r\n\"a\n\"\"b\"\"\"\t007\r\n"), "a\n\"b\""),
        ("Users, by id\n\nkey;value\n007; x \n".into(), " x "),
        ("key, value, Content Type\n007, y, text/plain\n".into(), "y"),
        ("key,value\n007,'tis\n".into(), "'tis"),
        (
            "key,value,encoding,ttl\n007,eg==,base64,600.0\n".into(),
            "z",
        ),
    ];
    for (table, value) in tables {
        assert_reports(
            &server.run_with(&["import", "csv"], &table),
            0,
            &["1 item,"],
        );
        assert_eq!(server.run(&["get", "007"]).out, value);
    }
    assert!(server.run(&["-o", "json", "get", "007"]).json()["expires_at"].is_u64());

    let options = "import csv --key-column ID --value-column name --ignore-column age";
    let options: Vec<_> = options.split(' ').collect();
    let renamed = server.run_with(&options, b"Staff\nage,id,name\n36,1,Ada\n36,Total,\n");
    assert_reports(
        &renamed,
        0,
        &[
            "the header is on line 2",
            "line 4 looks like a row of totals",
        ],
    );
    assert_eq!(server.run(&["get", "1"]).out, "Ada");
}

#[test]
fn ambiguous_tables_are_refused_with_the_line_and_the_fix() {
    let (_directory, server) = Server::temporary();
    for (table, code, phrases) in [
        (&b"id,name\nbad,x\n"[..], 2, ["line 1", "--key-column"]),
        (
            b"key,value,tll\nbad,x,5\n",
            2,
            ["line 1", "--ignore-column \"tll\""],
        ),
        (b"key,value,Value\nbad,x,y\n", 2, ["line 1", "twice"]),
        (
            b"key,value\nok,1\nbad,x,y\n",
            6,
            ["line 3", "put quotes around"],
        ),
        (
            b"key,value,\nok,1,\nbad,x,y\n",
            6,
            ["line 3", "name the column"],
        ),
        (
            b"key,value\nok,1\nbad\n",
            6,
            ["line 3", "1 of the header's 2 cells"],
        ),
        (b"key,value\nok,1\nbad,\"x\nb,y\n", 6, ["line 3", "quotes"]),
        (
            b"key,value\nok,1\nbad,caf\xe9\n",
            6,
            ["line 3", "not UTF-8"],
        ),
        (
            b"key,value\nok,1\nkey,value\n",
            6,
            ["line 3", "repeats the header"],
        ),
        (b"key;value;ttl\nbad;x;3.600\n", 6, ["line 2", "\"3.600\""]),
        (
            b"key,value,expires_at\nbad,x,4.1E+12\n",
            6,
            ["line 2", "plain digits"],
        ),
    ] {
        assert_reports(&server.run_with(&["import", "csv"], table), code, &phrases);
    }
    assert_eq!(server.run(&["scan"]).out, "ok\t1\n");
}

/// Returns the entries of a namespace without their expiry times, and those times.
fn entries(server: &Server, namespace: &str) -> (Vec<Value>, Vec<Option<u64>>) {
    let lines = server.run(&["-n", namespace, "export", "ndjson"]).out;
    let split = |line| {
        let mut entry: Value = serde_json::from_str(line).unwrap();
        let expiry = entry.as_object_mut().unwrap().remove("expires_at");
        (entry, expiry.and_then(|at| at.as_u64()))
    };
    lines.lines().map(split).unzip()
}

#[test]
fn export_imports_back_byte_for_byte() {
    let (_directory, server) = Server::temporary();
    let texts = [
        "007",
        "=1+1",
        "'",
        "''a",
        " a ",
        "a,b;c\td",
        "\"",
        "a\r\nb",
        "a\nb",
        "a;=1",
        "key",
        "\u{feff}é",
        "\0",
    ];
    let samples = texts
        .map(str::as_bytes)
        .into_iter()
        .chain([&b"\xfb\xff"[..]]);
    let item = |bytes| {
        let (key, value) = (URL_SAFE_NO_PAD.encode(bytes), STANDARD.encode(bytes));
        json!({ "key64": key, "value": value }).to_string()
    };
    let mut items: String = samples.map(item).collect();
    items += r#"{"key":"typed","value":"","ttl":5000,"content_type":"text/csv; header=\"a,b\""}"#;
    assert_reports(
        &server.run_with(&["import", "ndjson"], items.as_bytes()),
        0,
        &["15 items"],
    );
    let (expected, deadlines) = entries(&server, "default");
    for (namespace, flag) in [
        ("a", "--delimiter=comma"),
        ("b", "--delimiter=;"),
        ("c", "--delimiter=tab"),
        ("d", "--verbatim"),
    ] {
        let table = server.run(&["export", "csv", flag]).out;
        assert_eq!(server.run(&["namespace", "create", namespace]).code, 0);
        let imported = server.run_with(&["-n", namespace, "import", "csv"], table.as_bytes());
        assert_reports(&imported, 0, &[]);
        let (copied, copied_deadlines) = entries(&server, namespace);
        assert_eq!(copied, expected, "{table}");
        for (copy, original) in copied_deadlines.iter().zip(&deadlines) {
            // A copy expires later by the rounding to seconds and the duration of the request.
            assert!(
                copy.unwrap_or(0).abs_diff(original.unwrap_or(0)) < 60_000,
                "{table}"
            );
        }
    }
}

#[test]
fn exported_cells_stay_text_in_a_spreadsheet() {
    let (_directory, server) = Server::temporary();
    let header = "key,value,encoding,content_type,expires_at,key64,escape\n";
    assert_eq!(
        server.run(&["export", "csv"]).out,
        format!("\u{feff}{header}")
    );
    let table = b"key,value\n007,=1+1\nb,x;=1\nuser/1,Ada\n";
    assert_reports(&server.run_with(&["import", "csv"], table), 0, &[]);
    let rows = "'007,'=1+1,utf8,,,,apostrophe\nb,eDs9MQ==,base64,,,,apostrophe\n\
                user/1,Ada,utf8,,,,apostrophe\n";
    assert_eq!(
        server.run(&["export", "csv"]).out,
        format!("\u{feff}{header}{rows}")
    );
    let verbatim = server.run(&["export", "csv", "--verbatim", "--prefix", "0"]);
    assert_eq!(verbatim.out, format!("{header}007,=1+1,utf8,,,,\n"));
}

#[test]
fn transfers_resume_below_the_header() {
    let (directory, server) = Server::temporary();
    let (file, journal) = (directory.path().join("a.csv"), directory.path().join("j"));
    let transfer = |direction: &str| {
        let command = [direction, "csv", "--journal"];
        run(server.command(&command).args([&journal, &file]))
    };
    fs::write(&file, "Title\nkey;value\na;\"x\ny\"\nb\n").unwrap();
    assert_reports(&transfer("import"), 6, &["line 5"]);
    fs::write(&file, "key,value\na,changed\nb,z\n").unwrap();
    assert_reports(
        &transfer("import"),
        0,
        &["1 item,", "1 done in an earlier run"],
    );
    assert_eq!(server.run(&["scan"]).out, "a\tx\\ny\nb\tz\n");

    // This export was interrupted in the middle of the second row.
    let whole = server.run(&["export", "csv"]).out;
    let offset = whole.find("b,z").unwrap();
    fs::write(&file, &whole[..offset + 2]).unwrap();
    let what = "export csv (',') of \"\"";
    let progress = json!({ "what": what, "offset": offset, "last_key": b"a", "items": 1 });
    fs::write(&journal, progress.to_string()).unwrap();
    assert_reports(&transfer("export"), 0, &["1 done in an earlier run"]);
    assert_eq!(fs::read_to_string(&file).unwrap(), whole);
}
