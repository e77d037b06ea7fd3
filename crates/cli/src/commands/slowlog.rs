//! The `slowlog` command, which lists the recent slow requests of all nodes.

use std::time::{Duration, UNIX_EPOCH};

use anyhow::Result;
use clap::Args;
use ringwood_api::json::RequestTrace;
use ringwood_cli_core::outcome::Outcome;
use ringwood_cli_core::ui::output::{self, Format};
use ringwood_cli_core::ui::trace;
use ringwood_client::blocking::Wait as _;

use crate::config::target::Target;

/// The last time that RFC 3339 can express, in milliseconds since the Unix epoch.
const TIME_MAX: u64 = 253_402_300_799_999;

/// Show recent slow requests and their causes.
///
/// The list covers all nodes, newest first. With --namespace, it covers only that namespace.
#[derive(Args, Debug)]
pub(crate) struct Slowlog {
    /// Maximum number of requests to show, from 1 to 1000.
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u16).range(1..=1000))]
    limit: u16,

    /// Show each wait of each request.
    #[arg(long)]
    steps: bool,
}

impl Slowlog {
    pub(crate) fn run(self, target: &Target, format: Format) -> Result<Outcome> {
        let client = target.client()?;
        let call = match target.typed_namespace() {
            Some(name) => client.admin().slow_requests_of(name, self.limit.into()),
            None => client.admin().slow_requests(self.limit.into()),
        };
        let reply = call.with_json().wait()?;
        if format == Format::Table && reply.requests.is_empty() {
            let threshold = trace::micros(reply.threshold_us);
            output::info(
                format,
                format_args!("the slow log has no request to show; its threshold is {threshold}"),
            );
        } else if format == Format::Table && self.steps {
            for request in &reply.requests {
                output::text(format_args!(
                    "{} {}\n",
                    time(request),
                    trace::breakdown(request)
                ))?;
            }
        } else {
            output::show(format, &reply, |reply| table(&reply.requests))?;
        }
        for node in &reply.nodes_unreachable {
            output::warn(
                format,
                &format!("the list omits requests sent to {node}, which did not respond"),
            );
        }
        Ok(Outcome::Done)
    }
}

fn table(requests: &[RequestTrace]) -> Vec<Vec<String>> {
    let head = [
        "TIME",
        "NODE",
        "CLIENT",
        "NAMESPACE",
        "OPERATION",
        "TOOK",
        "CAUSE",
        "RESULT",
        "REQUEST",
    ];
    let mut rows = vec![head.map(str::to_owned).to_vec()];
    rows.extend(requests.iter().map(|request| {
        vec![
            time(request),
            request.node.clone(),
            trace::client(request).unwrap_or_else(|| "-".to_owned()),
            request.namespace.as_deref().unwrap_or("-").to_owned(),
            request.operation.clone(),
            trace::micros(request.duration_us),
            request.cause.clone(),
            request.error.as_deref().unwrap_or("ok").to_owned(),
            request.request_id.clone(),
        ]
    }));
    rows
}

fn time(request: &RequestTrace) -> String {
    let since_epoch = Duration::from_millis(request.started_at.min(TIME_MAX));
    humantime::format_rfc3339_seconds(UNIX_EPOCH + since_epoch).to_string()
}
