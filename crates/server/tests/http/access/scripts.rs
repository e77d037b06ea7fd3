//! The scripts of tenants: their rights, their lines in the audit log, and their separation.

use super::*;

#[tokio::test]
async fn script_runs_and_is_logged_as_its_caller() {
    let secured = Secured::start().await;
    let token = |name, prefix| secured.issue(name, Role::Writer, Some((STRONG, prefix)));
    let (mut own, mut other) = (
        secured.redis(&token("a", "a/")).await,
        secured.redis(&token("b", "b/")).await,
    );
    let digest = own
        .call("SCRIPT LOAD return(redis.call('incr',ARGV[1]))")
        .await;
    let call = |key: &str| format!("EVALSHA {digest} 0 {key}");
    let exchanges = [
        (&*call("a/1"), "1"),
        (&call("b/1"), "-NOPERM"),
        ("MULTI", "OK"),
        (&call("a/2"), "QUEUED"),
        ("EXEC", "[1]"),
        (
            "FUNCTION LOAD #!lua\tname=l\nredis.register_function('f',type)",
            "l",
        ),
    ];
    own.expect(&exchanges).await;
    other
        .expect(&[
            (&*call("b/1"), "-NOSCRIPT"),
            ("FUNCTION LIST", "[]"),
            ("FUNCTION FLUSH", "OK"),
        ])
        .await;
    own.expect(&[("FCALL f 0", "table")]).await;
    drop((own, other));
    let lines = secured.audit_lines().await;
    let calls = lines.iter().filter(|line| line["command"] == "incr");
    let calls: Value = calls
        .map(|line| json!([line["keys"], line["outcome"] == "ok"]))
        .collect();
    assert_eq!(
        calls,
        json!([[["a/1"], true], [["b/1"], false], [["a/2"], true]])
    );
}
