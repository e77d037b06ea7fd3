//! The chains that the client ports, the peer port and the command line accept, and the tokens that they
//! get. OpenSSL creates each chain, gives its own verdict, and is the client of the client port.

use std::io::Write;
use std::process::{Command, Stdio};

use super::*;
use crate::support::spawn_piped;

const P256: &str = "ec -pkeyopt ec_paramgen_curve:P-256";
const P521: &str = "ec -pkeyopt ec_paramgen_curve:P-521";
const CA: &str = "basicConstraints=CA:TRUE";
const NO_CA: &str = "basicConstraints=CA:FALSE";
const TENANT: &str = "basicConstraints=CA:TRUE nameConstraints=critical,permitted;URI:a.example";
const POLICIES: &str = "basicConstraints=CA:TRUE certificatePolicies=critical,1.2.3 \
    policyConstraints=critical,requireExplicitPolicy:0 inhibitAnyPolicy=critical,0 \
    policyMappings=critical,1.2.3:1.2.4";
const SVID: &str = "spiffe://a.example/app";
/// With these names, one certificate can serve a client, a node and a server.
const HOSTS: &str = "subjectAltName=DNS:node.ringwood.internal,IP:127.0.0.1";

/// A directory of certificates. `NAME.crt` is followed by its issuers, apart from the root.
struct Pki(tempfile::TempDir);

impl Pki {
    fn new() -> Self {
        let pki = Self(tempfile::tempdir().unwrap());
        pki.write("empty.cnf", "");
        pki.write("token", "0123456789abcdef");
        run_in(pki.0.path(), "cert create n").assert_ok();
        pki
    }

    fn path(&self, file: &str) -> String {
        self.0.path().join(file).display().to_string()
    }

    fn read(&self, file: &str) -> String {
        fs::read_to_string(self.path(file)).unwrap_or_default()
    }

    fn write(&self, file: &str, text: &str) {
        fs::write(self.path(file), text).unwrap();
    }

    fn openssl(&self, arguments: &str) -> Command {
        let mut command = Command::new("openssl");
        command
            .args(arguments.split_whitespace())
            .current_dir(&self.0);
        command
    }

    /// Creates a certificate with exactly the `extensions`, which are separated by spaces.
    fn issue(&self, file: &str, issuer: Option<&str>, key: &str, name: &str, extensions: &str) {
        let name = name.replace('/', "\\/");
        let mut arguments = format!(
            "req -config empty.cnf -x509 -nodes -newkey {key} -subj /CN={name} -keyout {file}.key \
             -out {file}.crt -addext "
        );
        arguments += &extensions.replace(' ', " -addext ");
        let signer = issuer.map(|ca| format!(" -CA {ca}.crt -CAkey {ca}.key"));
        run(&mut self.openssl(&(arguments + &signer.unwrap_or_default()))).assert_ok();
        if let Some(issuer) = issuer {
            let chain = self.read(&format!("{file}.crt")) + &self.read(&format!("{issuer}.sent"));
            self.write(&format!("{file}.crt"), &chain);
            self.write(&format!("{file}.sent"), &chain);
        }
    }

    /// Starts a server that trusts the certificates `trusted` for its clients.
    fn serve(&self, trusted: &[&str]) -> Server {
        let cas = trusted.iter().map(|name| self.read(&format!("{name}.crt")));
        self.write("clients.pem", &String::from_iter(cas));
        let flags = [
            ("tls-cert", "certs/n/tls.crt"),
            ("tls-key", "certs/n/tls.key"),
            ("tls-client-ca", "clients.pem"),
            ("token-file", "token"),
        ];
        let flags = flags.map(|(flag, file)| format!("--{flag}={}", self.path(file)));
        let mut flags = Vec::from_iter(flags.iter().map(String::as_str));
        flags.push("--set=log.filter=info");
        Server::start_with(self.path("data").as_ref(), &flags)
    }

    fn admin(&self, server: &Server, command: &str) -> Ran {
        let command = format!("{command} --ca-cert certs/ca.crt --token-file token");
        run(server
            .command(&Vec::from_iter(command.split(' ')))
            .current_dir(&self.0))
    }

    /// Returns the response to `/v1/whoami` for a client with the certificate `file`.
    fn whoami(&self, server: &Server, file: &str, options: &str) -> String {
        let address = server.url.strip_prefix("https://").unwrap();
        let mut client = self.openssl(&format!(
            "s_client -quiet -connect {address} -cert {file}.crt -cert_chain {file}.crt -key {file}.key {options}"
        ));
        let mut client = spawn_piped(client.stdin(Stdio::piped()));
        let request = b"GET /v1/whoami HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n";
        // The client has exited already if its handshake has failed.
        _ = client.stdin.take().unwrap().write_all(request);
        Ran::from(client.wait_with_output().unwrap()).out
    }

    /// Asserts that the client `file` gets the token `name`, or none.
    #[track_caller]
    fn assert_token(&self, server: &Server, file: &str, name: Option<&str>) {
        let expected = name.map_or("has no role".to_owned(), |name| {
            format!(r#""name":"{name}""#)
        });
        let response = self.whoami(server, file, "");
        assert!(response.contains(&expected), "{file}: {response}");
    }

    /// Returns the refusals of the certificate `leaf` as a node's and as a server's.
    fn other_refusals(&self, root: &str, leaf: &str) -> [Option<String>; 2] {
        let [ca, cert, key] = [(root, "crt"), (leaf, "crt"), (leaf, "key")]
            .map(|(name, suffix)| self.path(&format!("{name}.{suffix}")));
        let node = format!(
            "config show --peer-listen 127.0.0.1:0 --peer-tls-cert {cert} --peer-tls-key {key} --peer-tls-ca {ca}"
        );
        let data = self.path("other-data");
        let server = Server::start_with(data.as_ref(), &["--tls-cert", &cert, "--tls-key", &key]);
        [
            run_in(self.0.path(), &node),
            server.run(&["whoami", "--ca-cert", &ca]),
        ]
        .map(|ran| (ran.code != 0).then_some(ran.err))
    }
}

/// The extensions of the certificates of a chain from its trusted one down, and the cause of its refusal.
/// The last certificate also has [`HOSTS`], to which its entry may append names.
const CHAINS: &[(&[&str], Option<&str>)] = &[
    (&[CA, CA, ""], None),
    (&["keyUsage=keyCertSign", ""], None),
    (&[" basicConstraints=CA:FALSE"], None),
    (&[" basicConstraints=CA:TRUE"], None),
    (
        &[" basicConstraints=CA:TRUE extendedKeyUsage=codeSigning"],
        Some(""),
    ),
    (&[NO_CA, ""], Some("not marked as a CA")),
    (
        &["extendedKeyUsage=clientAuth,serverAuth", ""],
        Some("not marked as a CA"),
    ),
    (
        &["basicConstraints=CA:TRUE keyUsage=digitalSignature", ""],
        Some("keyCertSign"),
    ),
    (
        &[CA, "basicConstraints=CA:TRUE keyUsage=digitalSignature", ""],
        Some("keyCertSign"),
    ),
    (
        &["basicConstraints=CA:TRUE,pathlen:0", CA, ""],
        Some("more intermediate CAs"),
    ),
    (&["basicConstraints=CA:TRUE,pathlen:1", CA, ""], None),
    (
        &["basicConstraints=CA:TRUE extendedKeyUsage=codeSigning", ""],
        Some("excludes this use"),
    ),
    (&[TENANT, ",URI:spiffe://a.example/app"], None),
    (&[CA, TENANT, ",URI:spiffe://a.example/app"], None),
    (
        &[TENANT, CA, ",URI:spiffe://b.example/app"],
        Some("name constraints"),
    ),
    (
        &[
            CA,
            TENANT,
            ",URI:spiffe://a.example/app,URI:spiffe://b.example/app",
        ],
        Some("name constraints"),
    ),
    (
        &[
            CA,
            "basicConstraints=CA:TRUE nameConstraints=excluded;URI:.example",
            ",URI:spiffe://a.example/app",
        ],
        Some("name constraints"),
    ),
    (
        &[
            CA,
            "basicConstraints=CA:TRUE nameConstraints=permitted;URI:a.example,permitted;DNS:a.example",
            ",URI:spiffe://a.example/app",
        ],
        Some("name constraints"),
    ),
    (&[CA, " keyUsage=digitalSignature"], None),
    (&[CA, " keyUsage=nonRepudiation"], Some("digitalSignature")),
    (
        &[" basicConstraints=CA:TRUE keyUsage=keyCertSign"],
        Some("digitalSignature"),
    ),
    (
        &[POLICIES, POLICIES, " certificatePolicies=critical,1.2.3"],
        None,
    ),
    (
        &[CA, "basicConstraints=CA:TRUE,pathlen:0", CA, ""],
        Some("more intermediate CAs"),
    ),
];

#[test]
#[ignore = "slow"]
fn trust_1_every_verifier_agrees_with_openssl() {
    let pki = Pki::new();
    let file = |case: usize, depth: usize| format!("c{case}-{depth}");
    for (case, (chain, _)) in CHAINS.iter().enumerate() {
        for (depth, extensions) in chain.iter().enumerate() {
            let own = file(case, depth);
            let issuer = depth.checked_sub(1).map(|above| file(case, above));
            match depth + 1 == chain.len() {
                true => pki.issue(
                    &own,
                    issuer.as_deref(),
                    P256,
                    "admin",
                    &format!("{HOSTS}{extensions}"),
                ),
                false => pki.issue(&own, issuer.as_deref(), P256, &own, extensions),
            }
        }
    }
    let roots = Vec::from_iter((0..CHAINS.len()).map(|case| file(case, 0)));
    let server = pki.serve(&Vec::from_iter(roots.iter().map(String::as_str)));
    for root in &roots {
        let rights = format!("--role admin --certificate admin --issuer {root}.crt");
        (pki.admin(&server, &format!("token create {root} {rights}"))).assert_ok();
    }
    for (case, (chain, cause)) in CHAINS.iter().enumerate() {
        let (root, leaf) = (file(case, 0), file(case, chain.len() - 1));
        let oracle = format!(
            "verify -purpose sslclient -CAfile {root}.crt -untrusted {leaf}.crt {leaf}.crt"
        );
        let oracle = run(&mut pki.openssl(&oracle));
        assert_eq!(oracle.code == 0, cause.is_none(), "{chain:?}: {oracle:?}");
        let client =
            Some(pki.whoami(&server, &leaf, "")).filter(|text| !text.starts_with("HTTP/1.1 200"));
        let [node, served] = pki.other_refusals(&root, &leaf);
        let refusals = [("client", client), ("node", node), ("server", served)];
        let agrees = (refusals.iter()).all(|(_, refusal)| has_cause(refusal.as_deref(), *cause));
        assert!(agrees, "{chain:?}: {refusals:#?}");
    }
}

/// The extensions of a root and of its intermediates, which all have one name as in a key rollover, and
/// the cause for which their leaf is refused.
const HIERARCHIES: &[(&[&str], Option<&str>)] = &[
    (&[CA, CA], None),
    (
        &[
            "basicConstraints=CA:TRUE,pathlen:1",
            "basicConstraints=CA:TRUE,pathlen:0",
            CA,
        ],
        None,
    ),
    (
        &["basicConstraints=CA:TRUE,pathlen:0", CA],
        Some("more intermediate CAs"),
    ),
    (&[TENANT, CA, CA], Some("name constraints")),
    (
        &[
            "basicConstraints=CA:TRUE nameConstraints=permitted;DNS:a.example",
            CA,
        ],
        Some("name constraints"),
    ),
    (
        &["basicConstraints=CA:TRUE extendedKeyUsage=codeSigning", CA],
        Some("excludes this use"),
    ),
];

#[test]
#[ignore = "slow"]
fn trust_2_verdict_is_the_same_if_the_ca_file_has_the_intermediates() {
    let pki = Pki::new();
    let mut wrong = Vec::new();
    for (cas, cause) in HIERARCHIES {
        pki.issue("root", None, P256, "root", cas[0]);
        let mut issuer = "root".to_owned();
        for (depth, extensions) in cas.iter().enumerate().skip(1) {
            let own = format!("ca{depth}");
            pki.issue(&own, Some(&issuer), P256, "intermediate", extensions);
            issuer = own;
        }
        let names = format!("{HOSTS},URI:spiffe://b.example/app");
        pki.issue("leaf", Some(&issuer), P256, "leaf", &names);
        let all = pki.read(&format!("{issuer}.crt")) + &pki.read("root.crt");
        pki.write("all.crt", &all);
        for file in ["root", "all"] {
            let oracle = format!(
                "verify -purpose sslclient -CAfile {file}.crt -untrusted leaf.crt leaf.crt"
            );
            let oracle = run(&mut pki.openssl(&oracle));
            assert_eq!(oracle.code == 0, cause.is_none(), "{cas:?}: {oracle:?}");
            for refusal in pki.other_refusals(file, "leaf") {
                if !has_cause(refusal.as_deref(), *cause) {
                    wrong.push(format!("{cas:?} with {file}.crt: {refusal:?}"));
                }
            }
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
fn expired_intermediate_is_trusted_only_while_it_is_in_the_ca_file() {
    let pki = Pki::new();
    pki.issue("root", None, P256, "root", CA);
    pki.issue("ca", Some("root"), P256, "ca", CA);
    for renewal in [
        &format!("req -config empty.cnf -new -key ca.key -subj /CN=ca -addext {CA} -out ca.csr"),
        "x509 -req -in ca.csr -copy_extensions copy -CA root.crt -CAkey root.key -days 0 -out ca.sent",
    ] {
        run(&mut pki.openssl(renewal)).assert_ok();
    }
    // The certificate is valid until the end of the second in which it was issued.
    std::thread::sleep(std::time::Duration::from_secs(1));
    pki.issue("leaf", Some("ca"), P256, "leaf", HOSTS);
    pki.write("all.crt", &(pki.read("ca.sent") + &pki.read("root.crt")));
    assert_eq!(pki.other_refusals("all", "leaf"), [None, None]);
    let refusals = pki.other_refusals("root", "leaf");
    assert!(refusals.iter().all(Option::is_some), "{refusals:?}");
}

/// Returns whether a refusal names `cause`, or whether there is neither.
fn has_cause(refusal: Option<&str>, cause: Option<&str>) -> bool {
    match (refusal, cause) {
        (Some(text), Some(cause)) => text.contains(cause),
        _ => refusal.is_none() && cause.is_none(),
    }
}

/// kubeadm gives the CAs of all clusters one name, and the certificates of all API servers another.
#[test]
#[ignore = "slow"]
fn tokens_4_equal_names_from_two_cas_get_their_own_tokens() {
    let pki = Pki::new();
    pki.issue("root", None, P256, "root", CA);
    for (cluster, issuer) in [
        ("a", None),
        ("b", None),
        ("c", Some("root")),
        ("d", Some("root")),
    ] {
        let ca = format!("{cluster}-ca");
        pki.issue(&ca, issuer, P256, "etcd-ca", CA);
        pki.issue(cluster, Some(&ca), P256, "kube", NO_CA);
    }
    let mut server = pki.serve(&["a-ca", "b-ca", "root"]);
    let create = |name: &str, options: &str| {
        pki.admin(
            &server,
            &format!("token create {name} --role writer --certificate kube{options}"),
        )
    };
    create("any", "").assert_exit(2, "several CAs");
    create("a", " --issuer a-ca.crt").assert_ok();
    create("again", " --issuer a-ca.crt").assert_stderr("another token is for this certificate");
    create("bundle", " --issuer clients.pem").assert_exit(2, "several certificates");
    create("short", " --issuer sha256:00").assert_exit(2, "64 hexadecimal digits");
    pki.assert_token(&server, "a", Some("a"));
    pki.assert_token(&server, "b", None);

    let shown = run_in(pki.0.path(), "cert show -o json b-ca.crt").json();
    let fingerprint = shown[0]["fingerprint"].as_str().unwrap();
    assert!(pki.whoami(&server, "b", "").contains(fingerprint));
    create("b", &format!(" --issuer {fingerprint}")).assert_ok();
    pki.admin(&server, "token list").assert_stdout(fingerprint);
    create("c", " --issuer c-ca.crt").assert_ok();
    pki.assert_token(&server, "d", None);
    create("root", " --issuer root.crt").assert_ok();
    // A client cannot gain an issuer by sending its certificate.
    pki.write(
        "b.crt",
        &(pki.read("b.crt") + &pki.read("c-ca.crt") + &pki.read("a-ca.crt")),
    );
    server.restart();
    for (client, token) in [("a", "a"), ("b", "b"), ("c", "c"), ("d", "root")] {
        pki.assert_token(&server, client, Some(token));
    }
    let revocation = pki.admin(&server, "token revoke c").assert_ok();
    revocation.assert_stderr("keep the role writer through the token root");
}

#[test]
fn spiffe_id_is_a_name_and_no_common_name_escapes_its_constraint() {
    let pki = Pki::new();
    let alternatives = format!("subjectAltName=URI:{SVID},DNS:app.example");
    pki.issue("ca", None, P256, "ca", CA);
    pki.issue("app", Some("ca"), P256, "app.example", &alternatives);
    pki.issue(
        "other",
        Some("ca"),
        P256,
        "other",
        &TENANT.replace("a.example", "b.example"),
    );
    pki.issue("forged", Some("other"), P256, SVID, NO_CA);
    let server = pki.serve(&["ca"]);
    for (token, name) in [("id", SVID), ("host", "app.example")] {
        let command = format!("token create {token} --role reader --certificate {name}");
        pki.admin(&server, &command).assert_ok();
        pki.assert_token(&server, "app", Some(token));
    }
    assert!(
        pki.whoami(&server, "forged", "")
            .contains("name constraints")
    );
}

#[test]
#[ignore = "slow"]
fn client_may_have_a_p521_key_and_a_short_rsa_key_is_named() {
    let pki = Pki::new();
    pki.issue("ca", None, P521, "ca", CA);
    pki.issue("twin", None, P521, "ca", CA);
    pki.issue("app", Some("ca"), P521, "app", NO_CA);
    pki.issue("forged", Some("twin"), P521, "app", NO_CA);
    pki.issue("short", Some("ca"), "rsa:1024", "app", NO_CA);
    let server = pki.serve(&["ca"]);
    (pki.admin(&server, "token create app --role reader --certificate app")).assert_ok();
    assert_eq!(
        pki.whoami(&server, "short", "-cipher DEFAULT@SECLEVEL=0"),
        ""
    );
    wait_for(|| server.log().contains("fewer than 2048 bits").then_some(()));
    for version in ["-tls1_2", "-tls1_3"] {
        let response = pki.whoami(&server, "app", version);
        assert!(
            response.starts_with("HTTP/1.1 200"),
            "{version}: {response}"
        );
    }
    assert!(
        pki.whoami(&server, "forged", "")
            .contains("was not issued by")
    );
}

#[test]
#[ignore = "slow"]
fn refusal_is_true_if_unrelated_cas_have_the_name_of_the_issuer() {
    let pki = Pki::new();
    for (ca, key) in [("ec", P256), ("rsa", "rsa:2048"), ("ed", "ed25519")] {
        pki.issue(ca, None, key, "ca", CA);
        pki.issue(&format!("{ca}-leaf"), Some(ca), P256, "leaf", HOSTS);
    }
    for (root, leaf) in [("ec", "rsa-leaf"), ("rsa", "ec-leaf"), ("ed", "ec-leaf")] {
        let [node, _] = pki.other_refusals(root, leaf);
        let node = node.unwrap();
        assert!(node.contains("no CA in the file has issued"), "{node}");
    }

    pki.issue("twin", None, P256, "ca", CA);
    let refusals_after = |twins| {
        let file = pki.read("twin.crt").repeat(twins) + &pki.read("ec.crt");
        pki.write("many.crt", &file);
        pki.other_refusals("many", "ec-leaf")
    };
    assert_eq!(refusals_after(99), [None, None]);
    for refusal in refusals_after(100).map(Option::unwrap) {
        assert!(refusal.contains("too many CAs"), "{refusal}");
    }
}

#[test]
fn cert_create_needs_a_ca_that_allows_the_purpose_of_the_certificate() {
    let pki = Pki::new();
    for (usage, allowed, refused) in [
        ("serverAuth", "n", "--client c"),
        ("clientAuth", "--client c", "n"),
    ] {
        fs::create_dir(pki.path(usage)).unwrap();
        let extensions = format!("{CA} extendedKeyUsage={usage}");
        pki.issue(&format!("{usage}/ca"), None, P256, "ca", &extensions);
        let create = |what| run_in(pki.0.path(), &format!("cert create {what} --dir {usage}"));
        create(allowed).assert_ok();
        create(refused).assert_stderr("excludes this use");
    }
}
