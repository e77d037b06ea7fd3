//! The server's log on standard error, whose filter can be replaced while the server runs.

use std::io;

use anyhow::{Context, Result};
use ringwood_cli_core::ui::terminal;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{EnvFilter, Registry, fmt, reload};

use crate::config::{Config, LogFormat};

/// A handle to the process's log.
pub(super) struct Log(reload::Handle<EnvFilter, Registry>);

impl Log {
    /// Starts the log. A process can do this only once.
    pub(super) fn start(config: &Config) -> Result<Self> {
        let (filter, handle) = reload::Layer::new(parse(&config.log_filter)?);
        let registry = tracing_subscriber::registry().with(filter);
        let lines = fmt::layer()
            .with_ansi(terminal::has_colours(&io::stderr()))
            // Reporting a failed write to stderr would write to stderr again, and panic.
            .log_internal_errors(false)
            .with_writer(io::stderr);
        match config.log_format {
            LogFormat::Text => registry.with(lines).init(),
            LogFormat::Json => registry.with(lines.json()).init(),
        }
        Ok(Self(handle))
    }

    pub(super) fn set_filter(&self, filter: &str) -> Result<()> {
        Ok(self.0.reload(parse(filter)?)?)
    }
}

fn parse(filter: &str) -> Result<EnvFilter> {
    EnvFilter::try_new(filter).with_context(|| format!("log.filter {filter:?}"))
}
