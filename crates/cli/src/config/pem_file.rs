//! Reads certificates and private keys from PEM files, however they were saved or concatenated.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use ringwood_cli_core::text_input;
use ringwood_service::tls::{InvalidPem, PemFile, PemFiles};

use super::paths;

/// The paths of a certificate, its private key and any CAs that verify the other side.
#[derive(Clone, Debug)]
pub(crate) struct PemPaths {
    pub(crate) cert: PathBuf,
    pub(crate) key: PathBuf,
    pub(crate) ca: Option<PathBuf>,
}

impl PemPaths {
    /// Reads all files. The message of an error starts with the path.
    pub(crate) fn read(&self) -> Result<PemFiles, InvalidPem> {
        let text = |file, path: &Path| read(path).map_err(|why| InvalidPem { file, why });
        let files = PemFiles::new(
            text(PemFile::Cert, &self.cert)?,
            text(PemFile::Key, &self.key)?,
        );
        match &self.ca {
            Some(ca) => Ok(files.with_ca(text(PemFile::Ca, ca)?)),
            None => Ok(files),
        }
    }

    /// Reads all files and passes them to `load`. The message of an error starts with the path.
    pub(crate) fn load<T>(
        &self,
        load: impl FnOnce(&PemFiles) -> Result<T, InvalidPem>,
    ) -> Result<(T, PemFiles), InvalidPem> {
        let files = self.read()?;
        let with_path = |InvalidPem { file, why }| {
            let path = match (file, &self.ca) {
                (PemFile::Key, _) => &self.key,
                (PemFile::Ca, Some(ca)) => ca,
                _ => &self.cert,
            };
            let why = format!("{}: {why}", path.display());
            InvalidPem { file, why }
        };
        Ok((load(&files).map_err(with_path)?, files))
    }
}

/// Reads one file.
///
/// # Errors
/// A message that names the file and the problem. It never includes the contents.
pub(crate) fn read(path: &Path) -> Result<String, String> {
    let shown = path.display();
    match text_input::read_to_string(&paths::expand(path)) {
        Ok(text) => Ok(normalize(&text)),
        Err(error) if error.kind() == ErrorKind::InvalidData => Err(format!(
            "{shown}: the file is not text; convert DER or PKCS #12 to PEM with `openssl`"
        )),
        Err(error) => Err(format!("{shown}: {error}")),
    }
}

/// Puts every marker at the start of a line, because a PEM parser silently skips any other block.
/// `cat` produces such blocks from files with a byte order mark or without a final line break.
fn normalize(text: &str) -> String {
    let text = text.replace("-----BEGIN ", "\n-----BEGIN ");
    let lines = text.split(['\n', '\r', '\u{feff}']).map(str::trim);
    Vec::from_iter(lines.filter(|line| !line.is_empty())).join("\n") + "\n"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn concatenated_and_indented_blocks_are_all_found() {
        let block = "-----BEGIN A-----\nAA==\n-----END A-----\n";
        for saved in [
            block.replace('\n', "\r\n"),
            block.replace('\n', " \n  "),
            block.trim_end().to_owned(),
            format!("\u{feff}{block}\n\n"),
        ] {
            assert_eq!(normalize(&saved.repeat(2)), block.repeat(2), "{saved:?}");
        }
    }
}
