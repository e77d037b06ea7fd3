//! Formats the timing of a request, for `--trace` and `slowlog`.

use std::time::Duration;

use ringwood_api::json::{RequestTrace, TraceStep};
use serde_json::{Value, json};

use super::human;
use super::output::{self, Format, single_line};

/// Returns the function that prints the JSON of a server's trace to stderr.
pub fn printer(format: Format) -> fn(&str) {
    match format {
        Format::Json => |text| {
            let trace = serde_json::from_str::<Value>(text).unwrap_or_default();
            // A closed stderr must not fail the request.
            let _ = output::json(&mut std::io::stderr().lock(), &json!({ "trace": trace }));
        },
        Format::Table => |text| match serde_json::from_str(text) {
            Ok(trace) => output::diagnostic(breakdown(&trace)),
            Err(error) => output::warn(Format::Table, &format!("cannot read the trace: {error}")),
        },
    }
}

/// Names the client of a request by its token and its address, as in `billing@192.0.2.7`.
pub fn client(trace: &RequestTrace) -> Option<String> {
    match (&trace.principal, &trace.client) {
        (Some(principal), Some(address)) => Some(format!("{principal}@{address}")),
        (principal, address) => principal.as_ref().or(address.as_ref()).cloned(),
    }
}

/// Describes a request on one line, and each of its steps on a further line.
pub fn breakdown(trace: &RequestTrace) -> String {
    let RequestTrace {
        operation,
        node,
        cause,
        request_id,
        ..
    } = trace;
    let took = micros(trace.duration_us);
    let mut head =
        format!("{operation} on {node} took {took}, cause: {cause}, request: {request_id}");
    for (name, value) in [
        ("namespace", &trace.namespace),
        ("client", &client(trace)),
        ("error", &trace.error),
        ("trace", &trace.trace_id),
    ] {
        head.extend(value.iter().map(|value| format!(", {name}: {value}")));
    }
    let line = |step: &TraceStep| {
        let (start, took) = (micros(step.start_us), micros(step.duration_us));
        let end = if step.unanswered {
            " (no response)"
        } else {
            ""
        };
        format!(
            "  at {start:>7}  {took:>7}  {} {}{end}",
            step.kind, step.node
        )
    };
    let lines = [head].into_iter().chain(trace.steps.iter().map(line));
    Vec::from_iter(lines.map(|line| single_line(&line))).join("\n")
}

/// Formats a number of microseconds.
pub fn micros(micros: u64) -> String {
    human::latency(Duration::from_micros(micros).as_secs_f64())
}
