//! The queue of versions for the other region, and the lag that it reports.
//!
//! A minter queues a version in the batch that stores it. The entry leaves when a majority of the
//! other region has acknowledged the version. An entry that is lost earlier leaves a repair flag.

use super::{Bug, Set, State, VERSIONS, World, each, is_majority};

/// Versions are numbered in the order of their minting, so a lower number is an older write.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Default)]
pub(super) struct Backlog {
    pub(super) queued: Set,
    /// The repair flag, with the oldest version that the other region may lack.
    pub(super) flagged: Option<u8>,
}

impl World {
    pub(super) fn drop_hint(&self, s: &mut State, version: usize) -> bool {
        let backlog = &mut s.replicas[usize::from(s.versions[version].minter)].backlog;
        if backlog.queued & 1 << version == 0 {
            return false;
        }
        backlog.queued &= !(1 << version);
        if !self.has(Bug::HintDroppedWithoutFlag) {
            let since = if self.has(Bug::LagResetByDroppedHint) {
                VERSIONS
            } else {
                version
            } as u8;
            backlog.flagged = Some(backlog.flagged.map_or(since, |old| old.min(since)));
        }
        true
    }

    /// A serving replica clears its flag when a remote majority has seen all that it has seen.
    pub(super) fn clear_flag(&self, s: &mut State, at: usize) -> bool {
        let remote = self.remote(at);
        let has_all = |node: &usize| s.replicas[at].seen & !s.replicas[*node].seen == 0;
        let complete = each(remote)
            .filter(has_all)
            .fold(0, |set, node| set | 1 << node);
        let is_rebuilt = s.serving & 1 << at != 0 || self.has(Bug::FlagClearedBeforeRebuild);
        let allowed = is_rebuilt && is_majority(complete, remote);
        if allowed {
            s.replicas[at].backlog.flagged = None;
        }
        allowed
    }

    /// A quorum write that a remote read can miss is queued or flagged, and counts as lag.
    pub(super) fn check_lag(&self, s: &State) -> Result<(), String> {
        for v in 0..s.minted {
            let minter = usize::from(s.versions[v].minter);
            let remote = self.remote(minter);
            let lacks = |node: &usize| s.replicas[*node].seen & 1 << v == 0;
            let lacking = each(remote & s.serving)
                .filter(lacks)
                .fold(0, |set, node| set | 1 << node);
            if !s.versions[v].promised[self.region_of(minter)] || !is_majority(lacking, remote) {
                continue;
            }
            let backlog = s.replicas[minter].backlog;
            match backlog.flagged {
                _ if backlog.queued & 1 << v != 0 => {}
                None => {
                    return Err(format!(
                        "version {v} is neither shipped, queued nor flagged"
                    ));
                }
                Some(since) if usize::from(since) > v => {
                    return Err(format!("the lag omits version {v}"));
                }
                Some(_) => {}
            }
        }
        Ok(())
    }
}
