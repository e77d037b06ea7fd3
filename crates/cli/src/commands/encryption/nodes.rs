//! Sends an encryption request to several nodes, follows their rewrites, and prints their states.
//!
//! Each node has its own keys, so the command addresses every selected node itself. A node that
//! fails does not stop the others. It is listed with its error, and the exit code shows it.

use std::time::Duration;

use anyhow::{Result, bail};
use ringwood_api::error::Code;
use ringwood_api::json::EncryptionState;
use ringwood_cli_core::client::{Client, ClientError, ErrorExt, NodeSelection};
use ringwood_cli_core::interrupt::Interrupts;
use ringwood_cli_core::outcome::Outcome;
use ringwood_cli_core::ui::output::{self, Format};
use ringwood_client::blocking::Wait as _;
use serde::Serialize;
use serde_json::json;

use super::describe;
use crate::commands::backup::progress::Progress;

const NOT_ENCRYPTED: &str = "the node is not encrypted; restart it with --encryption-key-file";
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The time limit of each request. It exceeds the server's default, and bounds the delay of Ctrl-C.
const TIMEOUT: Duration = Duration::from_secs(15);

/// The request that each node gets.
#[derive(Clone, Copy, Debug)]
pub(super) enum Request {
    Status,
    RotateMasterKey,
    RotateDataKey,
}

/// A selected node, with its latest response. The state of a plain node is `None`.
struct Node {
    name: String,
    client: Client,
    state: Result<Option<EncryptionState>, ClientError>,
}

/// A node in the JSON output.
#[derive(Serialize)]
struct Row<'a> {
    node: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    encryption: Option<&'a EncryptionState>,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
}

impl Request {
    /// Sends the request to the selected nodes. With `wait`, also waits for the end of their rewrites.
    pub(super) fn run(
        self,
        client: &Client,
        selection: NodeSelection,
        wait: bool,
        format: Format,
    ) -> Result<Outcome> {
        let send = |(name, client): (String, Client)| {
            let client = client.with_timeout(TIMEOUT);
            let state = self.send(&client).and_then(|state| match state {
                // A script takes the end of the wait as proof that all files are encrypted.
                None if wait => Err(ClientError::new(Code::NotEncrypted, NOT_ENCRYPTED)),
                state => Ok(state),
            });
            Node {
                name,
                client,
                state,
            }
        };
        let mut nodes: Vec<Node> = selection.select(client)?.into_iter().map(send).collect();
        if wait {
            follow(&mut nodes, format)?;
        }
        if let [Node { state: Err(_), .. }] = &nodes[..] {
            nodes.remove(0).state?;
        }
        report(&nodes, format)
    }

    fn send(self, client: &Client) -> Result<Option<EncryptionState>, ClientError> {
        match self {
            Self::Status => status(client),
            Self::RotateMasterKey => client.admin().rotate_master_key().wait().map(Some),
            Self::RotateDataKey => client.admin().rotate_data_key().wait().map(Some),
        }
    }
}

impl Node {
    fn encryption(&self) -> Option<&EncryptionState> {
        self.state.as_ref().ok()?.as_ref()
    }

    fn is_rewriting(&self) -> bool {
        self.encryption().is_some_and(|one| one.rewrite.is_some())
    }

    fn cells(&self) -> Vec<String> {
        let (master_key, data_key, files) = match &self.state {
            Err(_) => ("?", "?", "unknown".to_owned()),
            Ok(None) => ("-", "-", "not encrypted".to_owned()),
            Ok(Some(state)) => {
                let rewrite = state.rewrite.as_ref().map(describe::rewrite);
                let files = rewrite.unwrap_or_else(|| "encrypted".to_owned());
                (&*state.master_key, &*state.data_key, files)
            }
        };
        vec![self.name.clone(), master_key.into(), data_key.into(), files]
    }
}

fn status(client: &Client) -> Result<Option<EncryptionState>, ClientError> {
    let node = client.admin().node().wait()?;
    // The server omits the details of its store for other roles, so it would look like a plain node.
    if node.data_dir.as_os_str().is_empty() {
        let detail = "the state of the encryption needs the role admin or monitor";
        return Err(ClientError::new(Code::Forbidden, detail));
    }
    Ok(node.encryption)
}

/// Polls the nodes until none is rewriting. A node that restarts meanwhile is waited for.
fn follow(nodes: &mut [Node], format: Format) -> Result<()> {
    let interrupts = Interrupts::listen()?;
    let mut progress = Progress::new(format);
    while let Some(node) = nodes.iter_mut().find(|node| node.is_rewriting()) {
        if interrupts.wait(POLL_INTERVAL) {
            bail!(
                "interrupted; the rewrite continues. Follow it with `ringwood encryption status \
                 --wait`"
            );
        }
        match Request::Status.send(&node.client) {
            Err(error) if error.is_worth_waiting() => {
                progress.warn(&format!("{error}; still waiting for {}", node.name));
            }
            state => node.state = state,
        }
        if let Some(rewrite) = node.encryption().and_then(|one| one.rewrite.as_ref()) {
            let percent = rewrite.bytes_done.saturating_mul(100) / rewrite.bytes.max(1);
            let text = format!("{} is {}", node.name, describe::rewrite(rewrite));
            progress.update(u32::try_from(percent).unwrap_or(100), 100, &text);
            if let Some(problem) = &rewrite.problem {
                progress.warn(&format!("{} is held up: {problem}", node.name));
            }
        }
    }
    Ok(())
}

fn report(nodes: &[Node], format: Format) -> Result<Outcome> {
    let rows = nodes.iter().map(|node| Row {
        node: &node.name,
        encryption: node.encryption(),
        error: node.state.as_ref().err().map(ToString::to_string),
    });
    output::show(format, &json!({ "nodes": Vec::from_iter(rows) }), |_| {
        let head = ["node", "master key", "data key", "files"].map(str::to_owned);
        let rows = nodes.iter().map(Node::cells);
        std::iter::once(head.to_vec()).chain(rows).collect()
    })?;
    for node in nodes {
        let problems = node.encryption().into_iter().flat_map(describe::problems);
        let problems = problems.map(|(problem, action)| format!("{problem} {action}"));
        for problem in problems.chain(node.state.as_ref().err().map(ToString::to_string)) {
            let warning = format!("{}: {problem}", node.name);
            output::warn(format, &output::single_line(&warning));
        }
    }
    let errors: Vec<_> = nodes
        .iter()
        .filter_map(|one| one.state.as_ref().err())
        .collect();
    Ok(match errors.first() {
        None => Outcome::Done,
        Some(first) if errors.len() == nodes.len() => first.exit_code(),
        Some(_) => Outcome::Partial,
    })
}
