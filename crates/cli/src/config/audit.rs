//! Validates the `audit` section and builds the settings of the audit log.

use std::path::{Path, PathBuf, absolute};

use ringwood_service::audit::AuditConfig;

use super::error::ConfigError;
use super::paths;
use super::sources::Loaded;

impl Loaded {
    /// Builds the settings of the audit log. Returns `None` if no file is set.
    pub(super) fn audit(
        &self,
        warnings: &mut Vec<String>,
    ) -> Result<Option<AuditConfig>, ConfigError> {
        let audit = &self.raw.audit;
        let Some(path) = &audit.log.0 else {
            let defaults = AuditConfig::new("");
            if audit.on_failure != defaults.on_failure {
                let why = "no request could be audited; set audit.log (--audit-log)";
                return Err(self.invalid("audit.on_failure", why.into()));
            }
            if audit.level != defaults.level {
                warnings.push(
                    "nothing is audited, because audit.log (--audit-log) is not set; the other \
                     audit settings have no effect"
                        .to_owned(),
                );
            }
            return Ok(None);
        };
        let path = paths::expand(Path::new(path));
        check_path(&path, &self.raw.data_dir).map_err(|why| self.invalid("audit.log", why))?;
        Ok(Some(AuditConfig {
            path,
            level: audit.level,
            on_failure: audit.on_failure,
            rotate_size: audit.rotate_size.0,
            keep_files: audit.keep_files,
        }))
    }
}

fn check_path(path: &Path, data_dir: &Path) -> Result<(), String> {
    let full = |path: &Path| absolute(path).unwrap_or_else(|_| PathBuf::from(path));
    let shown = path.display();
    if path == Path::new("-") {
        return Err("`-` is not a file; use /dev/stdout for standard output".to_owned());
    }
    if path.is_dir() || path.as_os_str().as_encoded_bytes().ends_with(b"/") {
        let example = path.join("audit.log");
        let example = example.display();
        return Err(format!(
            "{shown} is a directory; name a file, such as {example}"
        ));
    }
    if full(path).starts_with(full(data_dir)) {
        return Err(format!(
            "{shown} is inside the data directory, which holds only the store; choose a file \
             outside it"
        ));
    }
    Ok(())
}
