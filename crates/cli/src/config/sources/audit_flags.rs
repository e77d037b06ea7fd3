//! The flags of the audit log.

use clap::Args;
use figment::value::Value;

use super::Flag;

/// The flags for the `audit` section.
#[derive(Args, Clone, Debug, Default)]
#[command(next_help_heading = "Audit log")]
pub(crate) struct AuditFlags {
    /// Append one JSON line for each operation to this file.
    #[arg(long, value_name = "FILE")]
    audit_log: Option<String>,

    /// Operations to log. The default is all. Denied requests are always logged.
    #[arg(long, value_name = "LEVEL", value_parser = ["all", "writes", "admin"])]
    audit_level: Option<String>,

    /// Whether an unwritable audit log drops lines or refuses requests. The default is drop.
    #[arg(long, value_name = "ACTION", value_parser = ["drop", "refuse"])]
    audit_on_failure: Option<String>,
}

impl AuditFlags {
    pub(super) fn values(&self) -> [Flag; 3] {
        let text = |text: &Option<String>| text.clone().map(Value::from);
        let on_failure = text(&self.audit_on_failure);
        [
            ("--audit-log", "audit.log", text(&self.audit_log)),
            ("--audit-level", "audit.level", text(&self.audit_level)),
            ("--audit-on-failure", "audit.on_failure", on_failure),
        ]
    }
}
