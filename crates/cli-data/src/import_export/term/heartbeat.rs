//! [`Heartbeat`]: reports the lag of an import through the stored position of its standbys.
//!
//! An import resumes from its own records, so its position carries nothing but the lag. The server adds the
//! age of the position, so the lag keeps growing after the import has died. A refused report also tells an
//! idle import that its term has ended.

use std::time::{Duration, Instant};

use anyhow::Result;
use ringwood_api::json::PositionBody;
use ringwood_cli_core::client::ErrorExt;
use ringwood_client::blocking::Wait;

use super::Term;

/// The time between two reports, and thereby the precision of the lag that `status` shows.
const INTERVAL: Duration = Duration::from_secs(1);
/// The name of the position of a standby's feeder.
const POSITION_NAME: &str = "standby";

#[derive(Default)]
pub(crate) struct Heartbeat {
    reported_at: Option<Instant>,
}

impl Heartbeat {
    /// Stores `lag` for all `terms`, if a report is due. The lag is `None` during a first copy.
    ///
    /// # Errors
    /// If the server refuses a report. An outage only postpones it.
    pub(crate) fn beat<'a>(
        &mut self,
        terms: impl IntoIterator<Item = &'a Term>,
        lag: Option<Duration>,
    ) -> Result<()> {
        if self.reported_at.is_some_and(|at| at.elapsed() < INTERVAL) {
            return Ok(());
        }
        let body = PositionBody {
            // An empty state would remove the position.
            state: "import".to_owned(),
            lag_ms: lag.map(|lag| u64::try_from(lag.as_millis()).unwrap_or(u64::MAX)),
            ..PositionBody::default()
        };
        for client in terms.into_iter().map(Term::client) {
            let admin = client.admin();
            match admin
                .store_position(client.namespace(), POSITION_NAME, &body)
                .wait()
            {
                Ok(_) => {}
                Err(error) if error.is_worth_waiting() => break,
                Err(error) => return Err(error.into()),
            }
        }
        self.reported_at = Some(Instant::now());
        Ok(())
    }
}
