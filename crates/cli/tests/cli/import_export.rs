//! Round trips through import and export, including restarts of the server and of the transfer.

mod batches;
mod extremes;
mod files;
mod interrupted;
mod losses;
mod mirror;
mod patches;
mod rdb;
mod redis_standby;
mod switch;

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::thread;
use std::time::Duration;

use crate::support::{Ran, Server, run};

fn make_tree(root: &Path, files: usize) {
    for number in 0..files {
        let directory = root.join(format!("d{}/e{}", number % 7, number % 3));
        fs::create_dir_all(&directory).unwrap();
        let content: Vec<u8> = (0..number * 37 % 9000)
            .map(|at| u8::try_from((at * number) % 251).unwrap())
            .collect();
        fs::write(directory.join(format!("f {number}%.bin")), content).unwrap();
    }
    fs::write(root.join(OsStr::from_bytes(b"not-utf8-\xff\xfe")), b"odd").unwrap();
}

fn read_tree(root: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut all = BTreeMap::new();
    let mut next = vec![root.to_owned()];
    while let Some(directory) = next.pop() {
        for entry in fs::read_dir(directory).unwrap().map(Result::unwrap) {
            match entry.file_type().unwrap().is_dir() {
                true => next.push(entry.path()),
                false => {
                    _ = all.insert(
                        entry.path().strip_prefix(root).unwrap().to_owned(),
                        fs::read(entry.path()).unwrap(),
                    )
                }
            }
        }
    }
    all
}

#[test]
#[ignore = "slow"]
fn a_tree_comes_back_as_it_went_in() {
    let directory = tempfile::tempdir().unwrap();
    let (tree, copy) = (directory.path().join("tree"), directory.path().join("copy"));
    make_tree(&tree, 200);
    let server = Server::start(&directory.path().join("data"));
    let imported = run(server
        .command(&["-o", "json", "import", "tree", "--prefix", "t/", "--verify"])
        .arg(&tree));
    assert_eq!(imported.code, 0, "{imported:?}");
    let summary = imported.json();
    assert_eq!(
        (summary["done"].as_u64(), summary["verified"].as_u64()),
        (Some(201), Some(201))
    );
    let exported = run(server
        .command(&["export", "tree", "--prefix", "t/"])
        .arg(&copy));
    assert_eq!(exported.code, 0, "{exported:?}");
    assert_eq!(exported.out, "", "diagnostics go to stderr");
    assert_eq!(read_tree(&copy), read_tree(&tree));
}

#[test]
fn tree_import_skips_and_lists_unstorable_files() {
    let directory = tempfile::tempdir().unwrap();
    let tree = directory.path().join("tree");
    make_tree(&tree, 3);
    fs::write(tree.join("too-long"), vec![0; (1 << 20) + 1]).unwrap();
    fs::write(tree.join("far-too-long"), vec![0; 17 << 20]).unwrap();
    std::os::unix::fs::symlink("/etc", tree.join("link")).unwrap();
    let limit = ["--set", "limits.value_len=1MiB"];
    let server = Server::start_with(&directory.path().join("data"), &limit);
    let imported = run(server
        .command(&["-o", "json", "import", "tree", "--verify"])
        .arg(&tree));
    assert_eq!(imported.code, 6, "{imported:?}");
    let summary = imported.json();
    // Verification counts no skipped file a second time.
    assert_eq!(
        (&summary["verified"], &summary["done_before"]),
        (&4.into(), &0.into())
    );
    assert_eq!(
        (summary["done"].as_u64(), summary["skipped"].as_u64()),
        (Some(4), Some(3))
    );
    let named = summary["skipped_names"].to_string();
    for (name, why) in [
        ("too-long", "VALUE_TOO_LARGE"),
        ("far-too-long", "VALUE_TOO_LARGE"),
        ("link", "symbolic link"),
    ] {
        assert!(named.contains(name) && named.contains(why), "{named}");
    }
}

/// Runs a command while killing and restarting the server up to three times.
fn run_under_kills(server: &mut Server, arguments: &[&str], paths: &[&Path]) -> (Ran, usize) {
    let mut child = server
        .command(arguments)
        .args(paths)
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut kills = 0;
    while child.try_wait().unwrap().is_none() {
        if kills < 3 {
            thread::sleep(Duration::from_millis(30 + 40 * kills as u64));
            server.kill();
            server.restart();
            kills += 1;
        }
        thread::sleep(Duration::from_millis(5));
    }
    (child.wait_with_output().unwrap().into(), kills)
}

#[test]
#[ignore = "slow"]
fn transfers_survive_server_crashes() {
    let directory = tempfile::tempdir().unwrap();
    let path = |name: &str| directory.path().join(name);
    make_tree(&path("tree"), 400);
    let mut server = Server::start(&path("data"));
    let (imported, kills) = run_under_kills(
        &mut server,
        &["-o", "json", "import", "tree", "--concurrency", "4"],
        &[&path("tree")],
    );
    assert_eq!(imported.code, 0, "{imported:?}");
    assert!(
        kills > 0 && imported.json()["done"] == 401,
        "{kills} kills: {imported:?}"
    );

    let (exported, _) = run_under_kills(
        &mut server,
        &["-o", "json", "export", "ndjson"],
        &[&path("all.ndjson")],
    );
    assert_eq!(exported.code, 0, "{exported:?}");
    let (exported, _) = run_under_kills(
        &mut server,
        &["-o", "json", "export", "tree"],
        &[&path("copy")],
    );
    assert_eq!(exported.code, 0, "{exported:?}");
    assert_eq!(read_tree(&path("copy")), read_tree(&path("tree")));

    drop(server);
    let mut other = Server::start(&path("other"));
    let (imported, _) = run_under_kills(
        &mut other,
        &["-o", "json", "import", "ndjson"],
        &[&path("all.ndjson")],
    );
    assert_eq!(imported.code, 0, "{imported:?}");
    run(other.command(&["export", "tree"]).arg(path("second"))).assert_ok();
    assert_eq!(read_tree(&path("second")), read_tree(&path("tree")));
}

#[test]
fn tree_import_resumes_from_its_journal() {
    let directory = tempfile::tempdir().unwrap();
    let path = |name: &str| directory.path().join(name);
    make_tree(&path("tree"), 60);
    let mut server = Server::start(&path("data"));
    let import = |server: &Server| {
        run(server
            .command(&[
                "-o",
                "json",
                "import",
                "tree",
                "--give-up-after",
                "200ms",
                "--journal",
            ])
            .args([path("journal"), path("tree")]))
    };
    let summary = import(&server).json();
    assert_eq!(
        (summary["done"].as_u64(), summary["done_before"].as_u64()),
        (Some(61), Some(0))
    );
    fs::write(path("tree/new"), "new").unwrap();
    fs::write(path("tree/d0/e0/f 0%.bin"), "changed").unwrap();
    let summary = import(&server).json();
    assert_eq!(
        (summary["done"].as_u64(), summary["done_before"].as_u64()),
        (Some(2), Some(60))
    );
    assert_eq!(server.run(&["get", "d0/e0/f 0%.bin"]).out, "changed");

    // A replacement can have the same size and modification time, as after `cp -p`.
    let modified = fs::metadata(path("tree/new")).unwrap().modified().unwrap();
    fs::write(path("tree/new"), "NEW").unwrap();
    let replaced = fs::File::open(path("tree/new")).unwrap();
    replaced.set_modified(modified).unwrap();
    assert_eq!(import(&server).json()["done"], 1);

    server.kill();
    fs::write(path("tree/newer"), "newer").unwrap();
    let gave_up = import(&server);
    assert_eq!(gave_up.code, 5, "{gave_up:?}");
    server.restart();
    let summary = import(&server).json();
    assert_eq!(
        (summary["done"].as_u64(), summary["done_before"].as_u64()),
        (Some(1), Some(62))
    );
    let other = run(server
        .command(&["import", "tree", "--prefix", "x/", "--journal"])
        .args([path("journal"), path("tree")]));
    other.assert_exit(1, "another import");
}

#[test]
fn lines_keep_their_deadlines_and_types() {
    let (_directory, server) = Server::temporary();
    assert_eq!(
        server
            .run(&[
                "put",
                "a",
                "1",
                "--ttl",
                "5000",
                "--content-type",
                "text/plain"
            ])
            .code,
        0
    );
    assert_eq!(server.run(&["put", "b", "2"]).code, 0);
    let lines = server.run(&["export", "ndjson"]);
    assert_eq!((lines.code, lines.out.lines().count()), (0, 2), "{lines:?}");
    assert!(
        lines.err.contains("2 items"),
        "diagnostics go to stderr: {lines:?}"
    );
    let input = format!(
        "{}{{\"key\":\"old\",\"value\":\"x\",\"encoding\":\"utf8\",\"expires_at\":5}}\n\n",
        lines.out
    );
    assert_eq!(server.run(&["namespace", "create", "n"]).code, 0);
    let imported = server.run_with(&["-n", "n", "import", "ndjson", "-"], input.as_bytes());
    imported.assert_exit(6, "old: has expired");
    let value = |namespace: &str, key: &str| {
        server
            .run(&["-o", "json", "-n", namespace, "get", key])
            .json()
    };
    assert_eq!(value("n", "a")["content_type"], "text/plain");
    let deadline = |namespace| value(namespace, "a")["expires_at"].as_u64().unwrap();
    assert_eq!(deadline("n"), deadline("default"));
    assert!(value("n", "b")["expires_at"].is_null());
    let broken = server.run_with(
        &["import", "ndjson"],
        b"{\"key\":\"z\",\"value\":\"x\",\"encoding\":\"utf8\"}\nnonsense\n",
    );
    broken.assert_exit(6, "line 2: invalid item");
    broken.assert_stderr("1 item,");
}

#[test]
#[ignore = "slow"]
fn largest_values_round_trip() {
    let directory = tempfile::tempdir().unwrap();
    let path = |name: &str| directory.path().join(name);
    // 16,776,933 bytes is the largest configurable value size.
    let long = ["--set", "storage.log_segment_len=64MiB", "--set"];
    let longest = [&long[..], &["limits.value_len=16776933"]].concat();
    let server = Server::start_with(&path("data"), &longest);
    fs::create_dir(path("tree")).unwrap();
    for (name, len) in [("a", 3), ("b", 6 << 20), ("c", 16_776_933), ("d", 5)] {
        fs::write(path("tree").join(name), vec![0xfe; len]).unwrap();
    }
    run(server.command(&["import", "tree"]).arg(path("tree"))).assert_ok();
    assert_eq!(
        server.run(&["put", "e", "1", "--ttl", "5000"]).code,
        0,
        "beside the long ones"
    );
    run(server.command(&["export", "ndjson"]).arg(path("lines"))).assert_ok();

    let other = Server::start_with(&path("other"), &longest);
    let import = |server: &Server| {
        run(server
            .command(&["-o", "json", "import", "ndjson"])
            .arg(path("lines")))
    };
    let imported = import(&other).assert_ok();
    assert_eq!(imported.json()["done"], 5);
    assert_eq!(other.run(&["delete", "e"]).code, 0);
    run(other.command(&["export", "tree"]).arg(path("copy"))).assert_ok();
    assert_eq!(read_tree(&path("copy")), read_tree(&path("tree")));

    // A server with a lower limit skips the large values and imports the rest.
    let limits = [
        "--set",
        "limits.batch_len=4KiB",
        "--set",
        "limits.value_len=1MiB",
    ];
    let small = Server::start_with(&path("small"), &limits);
    let imported = import(&small);
    assert_eq!(imported.code, 6, "{imported:?}");
    let summary = imported.json();
    assert_eq!(
        (&summary["done"], &summary["skipped"]),
        (&3.into(), &2.into())
    );
    assert!(
        summary["skipped_names"]
            .to_string()
            .contains("the limit is 1048576"),
        "{summary}"
    );
    for key in ["a", "d", "e"] {
        assert_eq!(small.run(&["get", key]).code, 0, "{key}");
    }
}

#[test]
fn items_longer_than_a_batch_are_put_by_themselves() {
    let directory = tempfile::tempdir().unwrap();
    let few = ["--set", "limits.batch_len=4KiB"];
    let server = Server::start_with(&directory.path().join("data"), &few);
    let value = |len: usize| "x".repeat(len);
    let line = |key: &str, len| {
        let value = value(len);
        format!("{{\"key\":\"{key}\",\"value\":\"{value}\",\"encoding\":\"utf8\",\"ttl\":900}}\n")
    };
    let lines = [("a", 1), ("b", 5000), ("c", 3900), ("d", 3900), ("e", 2)];
    let text: String = lines.iter().map(|(key, len)| line(key, *len)).collect();
    let imported = server.run_with(&["import", "ndjson"], text.as_bytes());
    assert_eq!(imported.code, 0, "{imported:?}");
    let put = |line: &str| line.replace("{\"key\"", "{\"op\":\"put\",\"key\"");
    assert_eq!(server.run(&["namespace", "create", "n"]).code, 0);
    let batch: String = text.lines().map(put).collect();
    let done = server.run_with(&["-n", "n", "batch"], batch.as_bytes());
    assert_eq!((done.code, done.out.lines().count()), (0, 5), "{done:?}");
    for (key, len) in lines {
        for namespace in ["default", "n"] {
            let got = server.run(&["-o", "json", "-n", namespace, "get", key]);
            let got = got.json();
            assert_eq!(got["value"], value(len), "{key}");
            assert!(got["expires_at"].is_u64(), "{key}");
        }
    }
}

#[test]
#[ignore = "slow"]
fn an_export_that_fails_leaves_the_file_of_the_last_one() {
    let directory = tempfile::tempdir().unwrap();
    let few = ["--set", "limits.page_items=10"];
    let mut server = Server::start_with(&directory.path().join("data"), &few);
    let lines = directory.path().join("lines");
    let export = |server: &Server, more: &[&str]| {
        let command = ["export", "ndjson", "--give-up-after", "100ms"];
        run(server.command(&command).args(more).arg(&lines))
    };
    assert_eq!(server.run(&["put", "k", "v"]).code, 0);
    assert_eq!(export(&server, &[]).code, 0);
    let before = fs::read(&lines).unwrap();
    assert!(!before.is_empty());
    assert_eq!(export(&server, &["-n", "nowhere"]).code, 3);
    assert_eq!(fs::read(&lines).unwrap(), before);
    // The export has thousands of pages, and the server is killed after a few.
    let line = |n: usize| format!("{{\"key\":\"{n}\",\"value\":\"x\",\"encoding\":\"utf8\"}}\n");
    let many: String = (0..30_000).map(line).collect();
    let imported = server.run_with(&["import", "ndjson"], many.as_bytes());
    assert_eq!(imported.code, 0, "{imported:?}");
    let part = || {
        let files = fs::read_dir(directory.path()).unwrap().map(Result::unwrap);
        let mut parts = files.filter(|file| file.path().extension() == Some("part".as_ref()));
        parts.find(|part| part.metadata().is_ok_and(|part| part.len() > 0))
    };
    let url = server.url.clone();
    thread::scope(|scope| {
        let exporting = scope.spawn(|| {
            let command = [
                "--url",
                &url,
                "export",
                "ndjson",
                "--give-up-after",
                "100ms",
            ];
            run(crate::support::ringwood(&command).arg(&lines))
        });
        crate::support::wait_for(part);
        server.kill();
        assert_eq!(exporting.join().unwrap().code, 5);
    });
    assert_eq!(fs::read(&lines).unwrap(), before);
    assert_eq!(export(&server, &[]).code, 5);
    assert_eq!(fs::read(&lines).unwrap(), before);
    let names = fs::read_dir(directory.path()).unwrap().count();
    assert_eq!(names, 3, "the data, its log and the lines");
}

/// The directory is unreadable only if the test does not run as root.
#[test]
fn tree_import_ignores_the_private_directory_of_a_volume() {
    let (directory, server) = Server::temporary();
    let private = directory.path().join("volume/lost+found");
    fs::create_dir_all(&private).unwrap();
    fs::set_permissions(&private, fs::Permissions::from_mode(0o000)).unwrap();
    let imported = run(server
        .command(&["import", "tree"])
        .arg(directory.path().join("volume")));
    fs::remove_dir(&private).unwrap();
    assert_eq!(imported.code, 0, "{imported:?}");
}
