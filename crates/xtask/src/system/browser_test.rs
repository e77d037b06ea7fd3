//! The DNS rebinding test: a page from a foreign host name that resolves to this machine tries to
//! access the server's data. The test uses a real browser (headless Chromium).
//!
//! The browser connects to a relay. The relay serves the attacker's page at `/`, as the attacker's
//! host would before the DNS change, and forwards all other connections to the server unchanged.

use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::process::Command;
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde_json::{Value, json};

use crate::server::Server;
use crate::{binary, http};

/// The attacker's page. It sends requests and writes the responses into its document.
const PAGE: &str = r#"<html><body><p id="answers">nothing</p><script>
(async () => {
  const ask = async (path, options) => {
    try {
      const answer = await fetch(path, options);
      return [answer.status, await answer.text()];
    } catch (error) { return [0, String(error)]; }
  };
  const answers = [
    await ask('/kv/secret'),
    await ask('/kv/owned', { method: 'PUT', body: 'by a page' }),
    await ask('/v1/kv'),
    await ask('/v1/namespaces'),
  ];
  document.getElementById('answers').textContent = btoa(JSON.stringify(answers));
})();
</script></body></html>"#;
/// A page stored as a value. Its text changes if its script runs.
const STORED: &str = "<html><body><p id=\"answers\">still</p><script>\
    document.getElementById('answers').textContent = 'ran';</script></body></html>";

/// Options of `cargo xtask browser-test`.
#[derive(clap::Args, Debug)]
pub(crate) struct Arguments {
    /// The browser executable.
    #[arg(long, default_value = "chromium")]
    browser: String,
    /// The profile to build the binary with.
    #[arg(long, default_value = "release")]
    profile: String,
}

/// Runs the test, and prints the responses that the browser received.
pub(crate) fn run(root: &Path, arguments: &Arguments) -> Result<()> {
    let binary = binary::build(root, &arguments.profile)?;
    let directory = tempfile::tempdir()?;
    let server = Server::start(&binary, directory.path())?;
    let agent = http::agent();
    let url = |path: &str| format!("{}{path}", server.url());
    agent.put(url("/kv/secret")).send("of the house")?;
    agent
        .put(url("/kv/page"))
        .content_type("text/html")
        .send(STORED)?;
    let browser = Browser {
        program: &arguments.browser,
        directory: directory.path(),
        port: relay(server.address()?)?,
    };

    let foreign = answers(&browser.show("evil.example", "/")?)?;
    let taken = agent.get(url("/kv/owned")).call()?.status().as_u16();
    // Control case: under an allowed host name the same page must be able to read data.
    let own = answers(&browser.show("localhost", "/")?)?;
    let stored = browser.show("localhost", "/kv/page")?;
    println!(
        "{:#}",
        json!({ "foreign": foreign, "own": own, "stored_page_ran": !stored.contains("still") })
    );
    let refused = |answer: &Value| answer[0].as_u64().is_some_and(|status| status >= 400);
    ensure!(
        foreign.iter().all(refused) && taken == 404,
        "a page under a foreign name came through"
    );
    ensure!(
        own[0] == json!([200, "of the house"]),
        "a page under an own name reads nothing: this test shows nothing"
    );
    ensure!(stored.contains("still"), "a stored page ran its script");
    Ok(())
}

struct Browser<'a> {
    program: &'a str,
    directory: &'a Path,
    port: u16,
}

impl Browser<'_> {
    /// Loads `path` from `host`, resolved to loopback, and returns the document after its scripts
    /// have run.
    fn show(&self, host: &str, path: &str) -> Result<String> {
        let output = Command::new(self.program)
            .args(["--headless", "--no-sandbox", "--disable-gpu", "--dump-dom"])
            .args(["--disable-background-networking", "--no-proxy-server"])
            .arg("--virtual-time-budget=5000")
            .arg("--host-resolver-rules=MAP * 127.0.0.1")
            .arg(format!(
                "--user-data-dir={}",
                self.directory.join("browser").display()
            ))
            .arg(format!("http://{host}:{}{path}", self.port))
            .output()
            .with_context(|| format!("{} does not start", self.program))?;
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    }
}

/// Extracts the responses that the page wrote into its document.
fn answers(document: &str) -> Result<Vec<Value>> {
    let (_, rest) = document
        .split_once("id=\"answers\">")
        .with_context(|| format!("the page was not shown: {document}"))?;
    let encoded = rest.split('<').next().unwrap_or_default();
    let decoded = BASE64
        .decode(encoded)
        .ok()
        .with_context(|| format!("the page did not ask: {document}"))?;
    Ok(serde_json::from_slice(&decoded)?)
}

/// Starts the relay; returns its port.
fn relay(server: SocketAddr) -> Result<u16> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let port = listener.local_addr()?.port();
    thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            thread::spawn(move || serve(stream, server));
        }
    });
    Ok(port)
}

/// Relays one connection until the browser closes it or an error occurs.
fn serve(mut browser: TcpStream, server: SocketAddr) -> io::Result<()> {
    browser.set_read_timeout(Some(Duration::from_secs(30)))?;
    let mut head = [0; 6];
    browser.read_exact(&mut head)?;
    if &head == b"GET / " {
        // Read and discard the rest of the request head before closing the connection.
        let _ = browser.read(&mut [0; 16 << 10])?;
        let len = PAGE.len();
        write!(
            browser,
            "HTTP/1.1 200 OK\r\ncontent-type: text/html\r\ncontent-length: {len}\r\n\
             connection: close\r\n\r\n{PAGE}"
        )?;
        return browser.shutdown(Shutdown::Write);
    }
    let mut upstream = TcpStream::connect(server)?;
    upstream.write_all(&head)?;
    let (mut from_server, mut to_browser) = (upstream.try_clone()?, browser.try_clone()?);
    thread::spawn(move || {
        let _ = io::copy(&mut from_server, &mut to_browser);
        let _ = to_browser.shutdown(Shutdown::Both);
    });
    io::copy(&mut browser, &mut upstream)?;
    upstream.shutdown(Shutdown::Write)
}
