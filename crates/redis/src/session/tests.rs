//! Tests of sessions: each sends inline commands and compares the encoded replies.

use super::*;

/// A server that requires the given token, if there is one.
struct Server(Option<&'static str>);

impl Host for Server {
    fn accepts(&self, token: Option<&[u8]>) -> bool {
        self.0.is_none_or(|valid| token == Some(valid.as_bytes()))
    }

    fn now(&self) -> u64 {
        5_250
    }

    fn clients(&self) -> Vec<ClientInfo> {
        vec![ClientInfo::new(7, "a:1".into(), 0)]
    }

    fn all_clients(&self) -> Vec<ClientInfo> {
        self.clients()
    }

    fn interrupt(&self, id: u64, _: Interrupt) -> bool {
        id == 7
    }

    fn facts(&self) -> ServerFacts {
        ServerFacts::default()
    }
}

/// Sends each line, and checks that the description of its step contains the expected text.
#[track_caller]
fn converse(server: &Server, lines: &[(&str, &str)]) {
    let mut session = Session::new(ClientInfo::new(1, "b:2".into(), 0), 1024);
    for (line, expected) in lines {
        let request = Command::parse(line.split(' ').map(|arg| arg.to_owned().into()).collect());
        let is_authenticated = server.accepts(session.token());
        let step = session.handle(request, is_authenticated, server);
        let text = |reply: Reply| {
            let bytes = reply.to_bytes(session.protocol());
            String::from_utf8_lossy(&bytes).replace("\r\n", " ")
        };
        let found = match step {
            Step::Reply(reply) => text(reply),
            Step::Unwatch(reply) => format!("unwatch {}", text(reply)),
            Step::Run(command) => format!("run {}", command.spec().name),
            Step::Exec(commands) => format!("exec {}", commands.len()),
            Step::Quit => "quit".to_owned(),
        };
        assert!(found.contains(expected), "{line:.60} gave {found}");
    }
}

#[test]
fn session_1_commands_need_a_valid_token() {
    let lines = [
        ("GET k", "-NOAUTH Authentication required."),
        ("MULTI", "-NOAUTH"),
        ("PING", "-NOAUTH"),
        ("HELLO 3", "-NOAUTH HELLO"),
        ("HELLO 3 AUTH default wrong", "-WRONGPASS"),
        ("AUTH secret", "+OK"),
        ("CLIENT GETNAME", "$-1"),
        ("AUTH user wrong", "-WRONGPASS"),
        ("GET k", "run get"),
        ("RESET", "unwatch +RESET"),
        ("GET k", "-NOAUTH"),
        ("HELLO 3 AUTH user secret SETNAME app", "%7 $6 server"),
        ("CLIENT GETNAME", "$3 app"),
        ("QUIT", "quit"),
    ];
    converse(&Server(Some("secret")), &lines);
}

#[test]
fn rejected_command_aborts_the_transaction() {
    let large = format!("SET k {}", "v".repeat(1024));
    for bad in [
        "GET",
        "NOSUCH",
        "SELECT 1",
        "FLUSHALL",
        "SWAPDB 0 1",
        &large,
    ] {
        let lines = [
            ("MULTI", "+OK"),
            (bad, "-ERR"),
            ("SET k v", "+QUEUED"),
            ("EXEC", "unwatch -EXECABORT"),
            ("EXEC", "-ERR EXEC without MULTI"),
        ];
        converse(&Server(None), &lines);
    }
}

#[test]
fn transaction_holds_few_commands_with_large_replies() {
    let mut lines = vec![("MULTI", "+OK")];
    lines.extend([("COMMAND", "+QUEUED"); 16]);
    lines.extend([("INFO", "-ERR a transaction can"), ("EXEC", "-EXECABORT")]);
    converse(&Server(None), &lines);
}

#[test]
fn transaction_survives_nested_multi_and_watch() {
    let lines = [
        ("MULTI", "+OK"),
        ("MULTI", "-ERR MULTI calls can not be nested"),
        ("WATCH k", "-ERR WATCH inside MULTI is not allowed"),
        ("SELECT 0", "+QUEUED"),
        ("BLPOP k 0", "+QUEUED"),
        ("EXEC", "exec 2"),
        ("MULTI", "+OK"),
        ("DISCARD", "unwatch +OK"),
        ("DISCARD", "-ERR DISCARD without MULTI"),
    ];
    converse(&Server(None), &lines);
}

#[test]
fn connection_commands_have_the_replies_of_redis() {
    let lines = [
        ("PING a b", "wrong number of arguments for 'ping'"),
        ("TIME", "*2 $1 5 $6 250000"),
        ("AUTH x", "-ERR AUTH <password> called without"),
        ("READONLY", "+OK"),
        ("HELLO 4", "-NOPROTO"),
        ("HELLO 3 AUTH x", "Syntax error in HELLO option 'AUTH'"),
        ("HELLO", "*14 $6 server"),
        ("CLIENT SETNAME a\nb", "-ERR Client names cannot contain"),
        ("CLIENT SETINFO LIB-NAME py", "+OK"),
        ("CLIENT INFO", "resp=2 lib-name=py"),
        ("CLIENT LIST ID 7", "id=7 addr=a:1 laddr= name= age=5"),
        ("CLIENT LIST ID 8", "$0"),
        ("CLIENT ID 1", "arguments for 'client|id'"),
        ("CLIENT X", "-ERR unknown subcommand 'X'. Try CLIENT HELP."),
        ("CONFIG GET SAVE sav?", "*2 $4 save $0"),
        ("COMMAND INFO swapdb get", "*2 $-1 *10 $3 get :2"),
        ("COMMAND GETKEYS MSET a 1 b 2", "*2 $1 a $1 b"),
        ("COMMAND DOCS get x", "*2 $3 get *6 $7 summary"),
    ];
    converse(&Server(None), &lines);
}

#[test]
fn numbers_and_names_select_the_same_databases() {
    let parse = |arg: &str| Database::parse(arg.as_bytes());
    assert_eq!(parse("0"), parse("redis"));
    assert_eq!(parse("12"), parse("redis-12"));
    assert_eq!(parse("12").unwrap().number(), Some(12));
    for name in ["users", "redis-0", "redis-01", "redis1"] {
        assert_eq!(parse(name).unwrap().number(), None, "{name}");
    }
    for bad in ["-1", "2147483648", ""] {
        assert!(parse(bad).is_err(), "{bad}");
    }
}
