//! The precedence of configuration sources, and the errors for invalid configurations.

use std::fs;

use crate::support::{Ran, Server, ringwood, run};

fn setting(ran: &Ran, key: &str) -> (String, String) {
    let all = ran.json();
    let found = all
        .as_array()
        .unwrap()
        .iter()
        .find(|one| one["key"] == key)
        .unwrap();
    let text = |name: &str| found[name].as_str().unwrap().to_owned();
    (text("value"), text("origin"))
}

#[test]
fn a_flag_beats_the_environment_beats_the_file_beats_the_default() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("ringwood.toml");
    fs::write(
        &file,
        "data_dir = \"/from/file\"\n[storage]\nmemory_budget = \"1GiB\"\n[limits]\nvalue_len = 7\n",
    )
    .unwrap();
    let show = |arguments: &[&str], environment: &[(&str, &str)]| {
        let mut command = ringwood(&["-o", "json", "config", "show", "--origin", "--config"]);
        command
            .arg(&file)
            .args(arguments)
            .envs(environment.iter().copied());
        run(&mut command)
    };
    let key = "storage.memory_budget";
    let from_file = format!("file {}", file.display());
    assert_eq!(
        setting(&show(&[], &[]), key),
        ("1GiB".into(), from_file.clone())
    );
    let variable = [("RINGWOOD_STORAGE_MEMORY_BUDGET", "2GiB")];
    let reported = setting(&show(&[], &variable), key);
    assert_eq!(
        reported,
        (
            "2GiB".into(),
            "environment RINGWOOD_STORAGE_MEMORY_BUDGET".into()
        )
    );
    let reported = setting(&show(&["--memory-budget", "3GiB"], &variable), key);
    assert_eq!(reported, ("3GiB".into(), "flag --memory-budget".into()));
    let reported = setting(
        &show(&["--set", "storage.memory_budget=4GiB"], &variable),
        key,
    );
    assert_eq!(reported, ("4GiB".into(), "flag --set".into()));

    let all = show(&[], &[]);
    assert_eq!(
        setting(&all, "data_dir"),
        ("/from/file".into(), from_file.clone())
    );
    assert_eq!(setting(&all, "limits.value_len"), ("7B".into(), from_file));
    assert_eq!(
        setting(&all, "listen"),
        ("127.0.0.1:7400".into(), "default".into())
    );
}

#[test]
fn invalid_configuration_is_explained_and_starts_nothing() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("ringwood.toml");
    let data = directory.path().join("data");
    let serve = |text: &str, environment: &[(&str, &str)]| {
        fs::write(&file, text).unwrap();
        let mut command = ringwood(&["serve", "--data-dir"]);
        command
            .arg(&data)
            .arg("--config")
            .arg(&file)
            .envs(environment.iter().copied());
        run(&mut command)
    };
    for (text, environment, reported) in [
        (
            "lisen = \"127.0.0.1:0\"",
            &[][..],
            "did you mean \"listen\"?",
        ),
        (
            "[storage]\nmemory_buget = 1",
            &[],
            "did you mean \"storage.memory_budget\"?",
        ),
        ("[storag]\nmemory_budget = 1", &[], "unknown key \"storag"),
        (
            "",
            &[("RINGWOOD_STORAGE_MEMORY_BUDGET", "much")],
            "in environment RINGWOOD_STORAGE_MEMORY_BUDGET",
        ),
        (
            "[storage]\nmemory_budget = \"much\"",
            &[],
            "storage.memory_budget in file",
        ),
        ("listen = ", &[], "ringwood.toml"),
        (
            "[storage]\ncompression = \"zip\"",
            &[],
            "is not a compression method",
        ),
    ] {
        let refused = serve(text, environment);
        assert_eq!(refused.code, 2, "{text}: {refused:?}");
        assert!(refused.err.contains(reported), "{text}: {refused:?}");
        assert!(refused.out.is_empty(), "{refused:?}");
    }
    // `config show` reports the same errors as `serve`.
    fs::write(&file, "[storage]\nmemory_budget = \"64KiB\"").unwrap();
    let shown = run(ringwood(&["config", "show", "--config"]).arg(&file));
    assert_eq!(shown.code, 2, "{shown:?}");
    assert!(
        shown.err.contains("storage.memory_budget in file") && shown.out.is_empty(),
        "{shown:?}"
    );
    let gone = run(&mut ringwood(&[
        "serve",
        "--config",
        "/nowhere/ringwood.toml",
    ]));
    assert_eq!(gone.code, 2, "{gone:?}");
    assert!(!data.exists(), "nothing was started");
}

#[test]
fn completions_are_printed_for_every_shell() {
    for shell in ["bash", "zsh", "fish"] {
        let script = run(&mut ringwood(&["completions", shell])).assert_ok();
        assert!(script.out.contains("import"), "{shell}");
    }
}

#[test]
fn config_show_and_serve_report_the_same_errors() {
    let directory = tempfile::tempdir().unwrap();
    let data = directory.path().join("data");
    for (setting, reported) in [
        ("limits.value_len=16MiB", "must be at most 16776933 bytes"),
        ("limits.connections=0", "must be at least 1"),
    ] {
        let show = run(&mut ringwood(&["config", "show", "--set", setting]));
        let mut serve = ringwood(&["serve", "--set", setting, "--data-dir"]);
        let serve = run(serve.arg(&data));
        for ran in [&show, &serve] {
            assert_eq!(ran.code, 2, "{setting}: {ran:?}");
            assert!(ran.err.contains(reported), "{setting}: {ran:?}");
        }
        assert_eq!(show.err, serve.err);
        assert!(!data.exists());
    }
}

#[test]
fn server_starts_with_values_of_release_0_1_and_warns() {
    let directory = tempfile::tempdir().unwrap();
    // The test server has log segments of 4 MiB.
    let settings = [
        ("limits.idle_timeout", "48h", "1d"),
        ("storage.table_len", "2GiB", "1GiB"),
        ("limits.body_bytes", "8GiB", "4GiB"),
        ("limits.value_len", "2MiB", "2044KiB"),
    ];
    let flags = settings.map(|(key, given, _)| format!("--set={key}={given}"));
    let flags = flags.each_ref().map(String::as_str);
    let server = Server::start_with(&directory.path().join("data"), &flags);
    assert_eq!(server.run_with(&["put", "k"], &vec![7; 2044 << 10]).code, 0);
    let show = ["config", "show", "--set=storage.log_segment_len=4MiB"];
    let shown = run(ringwood(&show).args(flags)).assert_ok();
    for output in [server.log(), shown.err] {
        for (key, _, used) in settings {
            let warns = |line: &str| line.contains(key) && line.ends_with(&format!("using {used}"));
            assert!(output.lines().any(warns), "{key}: {output}");
        }
    }
}

#[test]
fn empty_variable_counts_as_unset_unless_it_selects_the_data() {
    let directory = tempfile::tempdir().unwrap();
    let server = crate::support::Server::start(&directory.path().join("data"));
    assert_eq!(server.run(&["put", "k", "v"]).code, 0);
    for (name, option) in [
        ("RINGWOOD_NAMESPACE", ["--namespace", "default"]),
        ("RINGWOOD_URL", ["--url", server.url.as_str()]),
    ] {
        let ran = run(server.command(&["get", "k"]).env(name, ""));
        ran.assert_exit(2, &format!("{name} is empty"));
        let ran = run(server.command(&["get", "k"]).args(option).env(name, ""));
        assert_eq!((ran.code, ran.out.as_str()), (0, "v"), "{name}: {ran:?}");
    }
    for name in ["OUTPUT", "CONSISTENCY"] {
        let mut get = server.command(&["get", "k"]);
        let ran = run(get.env(format!("RINGWOOD_{name}"), ""));
        assert_eq!((ran.code, ran.out.as_str()), (0, "v"), "{name}: {ran:?}");
    }
    assert_eq!(server.run(&["get", "k", "--namespace="]).code, 2);
}
