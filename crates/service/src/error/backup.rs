//! Maps the errors of backups to codes.

use ringwood_api::error::Code;
use ringwood_backup::Error;

use super::ServiceError;

impl From<Error> for ServiceError {
    fn from(error: Error) -> Self {
        let code = match &error {
            Error::Store { .. } if error.is_transient() => Code::BackupTargetUnavailable,
            Error::Store { .. } => Code::BackupTargetRefused,
            Error::NoBackups
            | Error::UnknownBackup(_)
            | Error::Incomplete(_)
            | Error::OutsideWindows { .. }
            | Error::Withdrawn(_) => Code::BackupNotFound,
            Error::SeveralClusters(_)
            | Error::Partial(_)
            | Error::HalfRestored(_)
            | Error::NewerUnusable { .. }
            | Error::DatedAhead(_)
            | Error::UncertainOrder(..)
            | Error::HasPoints(_) => Code::ParameterInvalid,
            Error::MissingKey { .. } | Error::PlainUpload | Error::PlainLatest(_) => {
                Code::BackupKeyMismatch
            }
            Error::ValueTooLarge { .. } => Code::ValueTooLarge,
            Error::ChunkMissing { .. } => Code::CorruptData,
            _ if error.is_transient() => Code::Unavailable,
            Error::Cluster { .. } => Code::ClusterRefused,
            _ => Code::BackupUnreadable,
        };
        Self::new(code, error.to_string())
    }
}
