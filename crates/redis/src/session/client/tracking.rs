//! The subcommands of `CLIENT` that configure client-side caching.
//!
//! The session only stores the options. The server tracks the keys and sends the invalidations.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;

use super::ClientInfo;
use crate::command::args::{self, Keyword, SYNTAX};
use crate::command::{Command, Id, quoted};
use crate::resp::{ErrorReply, Reply};
use crate::session::{Host, map};

/// The limits on the prefixes of one connection: their number, and the bytes of each.
const PREFIXES_MAX: usize = 1024;
const PREFIX_LEN_MAX: usize = 1024;
/// The estimated memory of a prefix apart from its bytes.
const PREFIX_OVERHEAD: usize = 256;

/// The options of `CLIENT TRACKING ON`.
#[derive(Debug)]
pub struct Tracking {
    mode: Mode,
    /// Whether the client wants no invalidations for its own writes.
    pub no_loop: bool,
    /// The id of the connection that receives the invalidations in place of this one.
    pub redirect: Option<u64>,
    /// The prefixes of the mode `BCAST`, which has at least one. Empty in the other modes.
    pub prefixes: BTreeSet<Bytes>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mode {
    AllReads,
    OptIn,
    OptOut,
    Broadcast,
}

/// The options of one command, which may contradict each other.
#[derive(Default)]
struct Requested {
    modes: Vec<Mode>,
    no_loop: bool,
    redirect: Option<u64>,
    prefixes: Vec<Bytes>,
}

impl Tracking {
    /// Returns the prefixes that `command` asks for, if it is `CLIENT TRACKING` with `BCAST`.
    #[must_use]
    pub fn requested_prefixes(command: &Command) -> Option<Vec<Bytes>> {
        let args = command.args();
        if command.spec().id != Id::Client || !args[1].eq_ignore_ascii_case(b"tracking") {
            return None;
        }
        let mut requested = Requested::parse(args.get(3..)?, &|_| true).ok()?;
        if requested.prefixes.is_empty() {
            requested.prefixes.push(Bytes::new());
        }
        requested.has(Mode::Broadcast).then_some(requested.prefixes)
    }

    /// Returns whether the mode is `BCAST`.
    #[must_use]
    pub fn is_broadcast(&self) -> bool {
        self.mode == Mode::Broadcast
    }

    /// Returns whether the server must track the keys of a read. `is_marked` states whether
    /// `CLIENT CACHING` applies to that read.
    #[must_use]
    pub fn tracks_read(&self, is_marked: bool) -> bool {
        match self.mode {
            Mode::AllReads => true,
            Mode::OptIn => is_marked,
            Mode::OptOut => !is_marked,
            Mode::Broadcast => false,
        }
    }

    /// Returns an estimate of the memory of the prefixes, in bytes.
    #[must_use]
    pub fn memory(&self) -> usize {
        self.prefixes
            .iter()
            .map(|prefix| PREFIX_OVERHEAD + prefix.len())
            .sum()
    }
}

impl ClientInfo {
    /// Returns the options of `CLIENT TRACKING`, if it is on.
    #[inline]
    #[must_use]
    pub fn tracking(&self) -> Option<&Arc<Tracking>> {
        self.tracking.as_ref()
    }

    /// Returns whether `CLIENT CACHING` applies to the next command or transaction.
    #[must_use]
    pub fn has_caching_mark(&self) -> bool {
        self.has_caching_mark
    }

    /// Runs `CLIENT TRACKING`.
    pub(super) fn set_tracking(
        &mut self,
        switch: &[u8],
        options: &[Bytes],
        host: &dyn Host,
    ) -> Result<(), ErrorReply> {
        let requested = Requested::parse(options, &|id| host.may_redirect_to(id))?;
        match &*Keyword::new(switch) {
            b"on" => self.tracking = Some(Arc::new(requested.apply(self.tracking.as_deref())?)),
            b"off" => self.stop_tracking(),
            _ => return Err(SYNTAX),
        }
        Ok(())
    }

    pub(super) fn stop_tracking(&mut self) {
        self.tracking = None;
        self.has_caching_mark = false;
    }

    /// Runs `CLIENT CACHING`.
    pub(super) fn set_caching(&mut self, choice: &[u8]) -> Result<(), ErrorReply> {
        let mode = self.tracking.as_ref().map(|tracking| tracking.mode);
        Err(ErrorReply::constant(match (&*Keyword::new(choice), mode) {
            (b"yes", Some(Mode::OptIn)) | (b"no", Some(Mode::OptOut)) => {
                self.has_caching_mark = true;
                return Ok(());
            }
            (_, None) => {
                "ERR CLIENT CACHING can be called only when the client is in tracking mode with \
                 OPTIN or OPTOUT mode enabled"
            }
            (b"yes", _) => {
                "ERR CLIENT CACHING YES is only valid when tracking is enabled in OPTIN mode."
            }
            (b"no", _) => {
                "ERR CLIENT CACHING NO is only valid when tracking is enabled in OPTOUT mode."
            }
            _ => return Err(SYNTAX),
        }))
    }

    /// Returns the result of `CLIENT GETREDIR`.
    pub(super) fn redirection(&self) -> i64 {
        self.tracking
            .as_ref()
            .map_or(-1, |tracking| tracking.redirect.unwrap_or(0).cast_signed())
    }

    /// Runs `CLIENT TRACKINGINFO`.
    pub(super) fn tracking_info(&self, host: &dyn Host) -> Reply {
        let mut flags = vec!["off"];
        let mut prefixes = Vec::new();
        if let Some(tracking) = &self.tracking {
            flags = match (tracking.mode, self.has_caching_mark) {
                (Mode::AllReads, _) => vec!["on"],
                (Mode::Broadcast, _) => vec!["on", "bcast"],
                (Mode::OptIn, false) => vec!["on", "optin"],
                (Mode::OptIn, true) => vec!["on", "optin", "caching-yes"],
                (Mode::OptOut, false) => vec!["on", "optout"],
                (Mode::OptOut, true) => vec!["on", "optout", "caching-no"],
            };
            flags.extend(tracking.no_loop.then_some("noloop"));
            if tracking
                .redirect
                .is_some_and(|id| !host.may_redirect_to(id))
            {
                flags.push("broken_redirect");
            }
            prefixes.extend(tracking.prefixes.iter().cloned().map(Reply::Bulk));
        }
        map([
            (
                "flags",
                Reply::Set(flags.into_iter().map(Reply::bulk).collect()),
            ),
            ("redirect", Reply::Integer(self.redirection())),
            ("prefixes", Reply::Array(prefixes)),
        ])
    }
}

impl Requested {
    fn parse(options: &[Bytes], exists: &dyn Fn(u64) -> bool) -> Result<Self, ErrorReply> {
        let mut requested = Self::default();
        let mut options = options.iter();
        while let Some(option) = options.next() {
            match &*Keyword::new(option) {
                b"bcast" => requested.modes.push(Mode::Broadcast),
                b"optin" => requested.modes.push(Mode::OptIn),
                b"optout" => requested.modes.push(Mode::OptOut),
                b"noloop" => requested.no_loop = true,
                b"prefix" => requested
                    .prefixes
                    .push(options.next().ok_or(SYNTAX)?.clone()),
                b"redirect" => {
                    let id = args::integer(options.next().ok_or(SYNTAX)?)?.cast_unsigned();
                    if requested.redirect.replace(id).is_some() {
                        return refuse("A client can only redirect to a single other client");
                    }
                    if !exists(id) {
                        return refuse("The client ID you want redirect to does not exist");
                    }
                }
                _ => return Err(SYNTAX),
            }
        }
        Ok(requested)
    }

    fn has(&self, mode: Mode) -> bool {
        self.modes.contains(&mode)
    }

    /// Returns the options of a client that had the `old` ones. Prefixes accumulate.
    fn apply(self, old: Option<&Tracking>) -> Result<Tracking, ErrorReply> {
        let mode = self.mode(old.map(|old| old.mode))?;
        let mut prefixes = old.map(|old| old.prefixes.clone()).unwrap_or_default();
        self.check_prefixes(&prefixes)?;
        // An argument is a slice of the connection's input buffer, and would keep all of it.
        prefixes.extend(
            self.prefixes
                .iter()
                .map(|prefix| Bytes::copy_from_slice(prefix)),
        );
        if mode == Mode::Broadcast && self.prefixes.is_empty() {
            prefixes.insert(Bytes::new());
        }
        Ok(Tracking {
            mode,
            no_loop: self.no_loop,
            redirect: self.redirect,
            prefixes,
        })
    }

    fn mode(&self, old: Option<Mode>) -> Result<Mode, ErrorReply> {
        let refuse_switch = |subject: &str| {
            refuse(&format!(
                "You can't switch {subject} before disabling tracking for this client, and then \
                 re-enabling it with a different mode."
            ))
        };
        let is_broadcast = self.has(Mode::Broadcast);
        if !is_broadcast && !self.prefixes.is_empty() {
            return refuse("PREFIX option requires BCAST mode to be enabled");
        }
        if old.is_some_and(|old| (old == Mode::Broadcast) != is_broadcast) {
            return refuse_switch("BCAST mode on/off");
        }
        if is_broadcast && (self.has(Mode::OptIn) || self.has(Mode::OptOut)) {
            return refuse("OPTIN and OPTOUT are not compatible with BCAST");
        }
        if self.has(Mode::OptIn) && self.has(Mode::OptOut) {
            return refuse("You can't specify both OPTIN mode and OPTOUT mode");
        }
        match (old, self.modes.first().copied().unwrap_or(Mode::AllReads)) {
            (Some(Mode::OptIn), Mode::OptOut) | (Some(Mode::OptOut), Mode::OptIn) => {
                refuse_switch("OPTIN/OPTOUT mode")
            }
            (_, mode) => Ok(mode),
        }
    }

    fn check_prefixes(&self, existing: &BTreeSet<Bytes>) -> Result<(), ErrorReply> {
        if existing.len() + self.prefixes.len() > PREFIXES_MAX
            || self
                .prefixes
                .iter()
                .any(|prefix| prefix.len() > PREFIX_LEN_MAX)
        {
            return refuse(&format!(
                "a connection can track at most {PREFIXES_MAX} prefixes of {PREFIX_LEN_MAX} bytes each"
            ));
        }
        for (at, prefix) in self.prefixes.iter().enumerate() {
            let earlier = existing.iter().map(|other| ("an existing", other));
            let later = self.prefixes[at + 1..]
                .iter()
                .map(|other| ("another provided", other));
            for (origin, other) in earlier.chain(later) {
                if prefix.starts_with(other) || other.starts_with(prefix) {
                    return refuse(&format!(
                        "Prefix '{}' overlaps with {origin} prefix '{}'. Prefixes for a single client must not overlap.",
                        quoted(prefix, 128),
                        quoted(other, 128)
                    ));
                }
            }
        }
        Ok(())
    }
}

fn refuse<T>(text: &str) -> Result<T, ErrorReply> {
    Err(ErrorReply::new(format!("ERR {text}")))
}
