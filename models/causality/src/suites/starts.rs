//! The scopes and planted bugs of rule 22, which covers unclean starts.

use crate::model::{GAP_HOLE, GAP_SEEN, Rules, Scope};

/// A namespace that acknowledges only synced writes, with this many writes and power cuts.
fn synced(ops: usize, cuts: u8) -> Scope {
    Scope {
        ops,
        cuts,
        ..Scope::base()
    }
}

/// A namespace that acknowledges writes before they are synced.
fn buffered(ops: usize, cuts: u8) -> Scope {
    Scope {
        buffered: true,
        ..synced(ops, cuts)
    }
}

/// The minter syncs a version before sending it, so a dot that its log lacks was never sent.
fn strict() -> Rules {
    Rules {
        strict_mint: true,
        gap: GAP_SEEN,
        gap_new_inc: false,
        cut_hides: false,
        ..Rules::last()
    }
}

/// Replicas report unsynced clocks. Safety then depends on a restarted replica serving no reads
/// until it has pulled from the others.
fn hide() -> Rules {
    Rules {
        gossip_durable: false,
        claims_durable: false,
        ..Rules::last()
    }
}

/// A start is not committed to the metadata. The minter informs its peers directly.
fn peers() -> Rules {
    Rules {
        gap_commit: false,
        ..Rules::last()
    }
}

pub fn scopes() -> Vec<(&'static str, Rules, Scope)> {
    let r = Rules::last;
    vec![
        ("cut-sync-2", r(), synced(2, 1)),
        (
            "cut-sync-3",
            r(),
            Scope {
                cutters: 0b0001,
                ..synced(3, 1)
            },
        ),
        ("cut-sync-twice-2", r(), synced(2, 2)),
        (
            "cut-sync-two-keys-3",
            r(),
            Scope {
                keys: 2,
                cutters: 0b0001,
                minters: 0b0001,
                ..synced(3, 1)
            },
        ),
        (
            "cut-sync-delayed-2",
            r(),
            Scope {
                sessions: true,
                minters: 0b0001,
                cutters: 0b0001,
                ..synced(2, 1)
            },
        ),
        (
            "cut-sync-hints-2",
            r(),
            Scope {
                hints: true,
                hint_drops: 1,
                ..synced(2, 1)
            },
        ),
        (
            "cut-sync-wipe-2",
            r(),
            Scope {
                wipes: 1,
                cutters: 0b0001,
                ..synced(2, 1)
            },
        ),
        (
            "cut-sync-settle-1",
            r(),
            Scope {
                wipes: 1,
                settles: 1,
                cutters: 0b0001,
                ..synced(1, 1)
            },
        ),
        (
            "cut-sync-restore-1",
            r(),
            Scope {
                restores: 1,
                cutters: 0b0001,
                ..synced(1, 1)
            },
        ),
        (
            "cut-sync-move-1",
            r(),
            Scope {
                moves: 1,
                cutters: 0b1111,
                ..synced(1, 1)
            },
        ),
        (
            "cut-sync-move-2",
            r(),
            Scope {
                moves: 1,
                minters: 0b0001,
                cutters: 0b0001,
                ..synced(2, 1)
            },
        ),
        (
            "cut-sync-lww-2",
            r(),
            Scope {
                lww: true,
                ..synced(2, 1)
            },
        ),
        (
            "cut-sync-lww-3",
            r(),
            Scope {
                lww: true,
                cutters: 0b0001,
                ..synced(3, 1)
            },
        ),
        ("cut-buf-2", r(), buffered(2, 1)),
        (
            "cut-buf-3",
            r(),
            Scope {
                cutters: 0b0011,
                ..buffered(3, 1)
            },
        ),
        ("cut-buf-twice-2", r(), buffered(2, 2)),
        (
            "cut-buf-two-keys-3",
            r(),
            Scope {
                keys: 2,
                cutters: 0b0001,
                minters: 0b0001,
                ..buffered(3, 1)
            },
        ),
        (
            "cut-buf-delayed-2",
            r(),
            Scope {
                sessions: true,
                minters: 0b0001,
                cutters: 0b0011,
                ..buffered(2, 1)
            },
        ),
        (
            "cut-buf-delayed-twice-1",
            r(),
            Scope {
                sessions: true,
                minters: 0b0001,
                ..buffered(1, 2)
            },
        ),
        (
            "cut-buf-hints-2",
            r(),
            Scope {
                hints: true,
                hint_drops: 1,
                cutters: 0b0011,
                ..buffered(2, 1)
            },
        ),
        (
            "cut-buf-wipe-2",
            r(),
            Scope {
                wipes: 1,
                weak: true,
                cutters: 0b0001,
                ..buffered(2, 1)
            },
        ),
        (
            "cut-buf-move-1",
            r(),
            Scope {
                moves: 1,
                cutters: 0b1111,
                ..buffered(1, 1)
            },
        ),
        (
            "cut-buf-move-2",
            r(),
            Scope {
                moves: 1,
                minters: 0b0001,
                cutters: 0b0011,
                ..buffered(2, 1)
            },
        ),
        (
            "cut-buf-lww-2",
            r(),
            Scope {
                lww: true,
                ..buffered(2, 1)
            },
        ),
        ("cut-sync-twice-1", r(), synced(1, 2)),
        ("cut-buf-twice-1", r(), buffered(1, 2)),
        (
            "cut-sync-delayed-1",
            r(),
            Scope {
                sessions: true,
                minters: 0b0001,
                ..synced(1, 1)
            },
        ),
        (
            "cut-buf-delayed-1",
            r(),
            Scope {
                sessions: true,
                minters: 0b0001,
                ..buffered(1, 1)
            },
        ),
        // The alternatives that were rejected for their cost. They are safe in these scopes.
        ("alt-strict-sync-3", strict(), synced(3, 1)),
        (
            "alt-strict-sync-move-2",
            strict(),
            Scope {
                moves: 1,
                minters: 0b0001,
                ..synced(2, 1)
            },
        ),
        (
            "alt-strict-buf-3",
            strict(),
            Scope {
                cutters: 0b0011,
                weak: true,
                ..buffered(3, 1)
            },
        ),
        (
            "alt-wait-sync-3",
            Rules {
                gap_new_inc: false,
                gap_waits: true,
                ..r()
            },
            Scope {
                cutters: 0b0001,
                ..synced(3, 1)
            },
        ),
        (
            "alt-wait-buf-2",
            Rules {
                gap_new_inc: false,
                gap_waits: true,
                ..r()
            },
            buffered(2, 1),
        ),
        ("alt-peers-sync-2", peers(), synced(2, 1)),
        (
            "alt-peers-buf-2",
            Rules {
                cut_hides: false,
                ..peers()
            },
            Scope {
                weak: true,
                ..buffered(2, 1)
            },
        ),
        (
            "alt-peers-move-1",
            peers(),
            Scope {
                moves: 1,
                cutters: 0b0001,
                ..synced(1, 1)
            },
        ),
        ("alt-hide-buf-2", hide(), buffered(2, 1)),
        (
            "alt-hide-buf-3",
            hide(),
            Scope {
                cutters: 0b0010,
                minters: 0b0001,
                ..buffered(3, 1)
            },
        ),
        (
            "alt-hide-buf-twice-2",
            hide(),
            Scope {
                minters: 0b0001,
                ..buffered(2, 2)
            },
        ),
        (
            "alt-hide-buf-move-2",
            hide(),
            Scope {
                moves: 1,
                minters: 0b0001,
                cutters: 0b1010,
                ..buffered(2, 1)
            },
        ),
        (
            "alt-weak-buf-2",
            Rules {
                cut_hides: false,
                ..r()
            },
            Scope {
                weak: true,
                ..buffered(2, 1)
            },
        ),
        (
            "alt-weak-buf-3",
            Rules {
                cut_hides: false,
                ..r()
            },
            Scope {
                weak: true,
                cutters: 0b0011,
                ..buffered(3, 1)
            },
        ),
        (
            "alt-weak-buf-twice-2",
            Rules {
                cut_hides: false,
                ..r()
            },
            Scope {
                weak: true,
                ..buffered(2, 2)
            },
        ),
    ]
}

pub fn bugs() -> Vec<(&'static str, Rules, Scope)> {
    let r = Rules::last;
    vec![
        (
            "start: gap counted as seen",
            Rules {
                gap: GAP_SEEN,
                gap_new_inc: false,
                ..r()
            },
            synced(2, 1),
        ),
        (
            "start: gap counted as seen, progress off",
            Rules {
                gap: GAP_SEEN,
                gap_new_inc: false,
                ..r()
            },
            Scope {
                progress: false,
                ..buffered(2, 1)
            },
        ),
        (
            "start: counter goes back to the log's",
            Rules {
                ctr_mark: false,
                gap: GAP_HOLE,
                gap_new_inc: false,
                ..r()
            },
            Scope {
                progress: false,
                ..synced(2, 1)
            },
        ),
        (
            "start: gap left open",
            Rules {
                gap: GAP_HOLE,
                ..r()
            },
            synced(3, 1),
        ),
        (
            "start: same incarnation mints on beside its gap",
            Rules {
                gap_new_inc: false,
                ..r()
            },
            Scope {
                cutters: 0b0001,
                progress: false,
                ..synced(3, 1)
            },
        ),
        (
            "start: gap closed after asking a quorum",
            Rules {
                gap_all: false,
                ..r()
            },
            synced(2, 1),
        ),
        (
            "start: gap closed, direct messages still taken",
            Rules {
                gap_refuse: false,
                ..r()
            },
            synced(2, 1),
        ),
        (
            "start: gap closed, hint holders not asked",
            Rules {
                gap_hints: false,
                ..r()
            },
            Scope {
                hints: true,
                ..buffered(1, 1)
            },
        ),
        (
            "start: gap closed under a session in flight",
            Rules {
                gap_ends_sessions: false,
                ..r()
            },
            Scope {
                sessions: true,
                minters: 0b0001,
                ..buffered(1, 2)
            },
        ),
        (
            "start: gap: a hint is refused like any message",
            Rules {
                gap_to_minter: false,
                ..r()
            },
            Scope {
                hints: true,
                ..buffered(1, 1)
            },
        ),
        (
            "start: gap: asking not begun anew",
            Rules {
                gap_anew: false,
                ..r()
            },
            Scope {
                minters: 0b0001,
                ..buffered(1, 2)
            },
        ),
        (
            "start: gap: a move does not begin the asking anew",
            Rules {
                gap_anew_moves: false,
                ..r()
            },
            Scope {
                moves: 1,
                cutters: 0b0010,
                minters: 0b0010,
                ..synced(1, 1)
            },
        ),
        (
            "start: cut replica is a source",
            Rules {
                cut_no_source: false,
                ..r()
            },
            Scope {
                moves: 1,
                cutters: 0b0010,
                minters: 0b0001,
                ..buffered(1, 1)
            },
        ),
        (
            "start: settling answered by the last synced clock",
            Rules {
                settle_syncs: false,
                ..r()
            },
            Scope {
                wipes: 1,
                settles: 1,
                cutters: 0b0001,
                ..synced(1, 1)
            },
        ),
        (
            "start: stable from clocks gossiped before the cut",
            Rules {
                gossip_durable: false,
                views_by_inc: false,
                ..r()
            },
            buffered(2, 1),
        ),
        (
            "start: synced: gossip not durable, by start",
            Rules {
                gossip_durable: false,
                ..r()
            },
            synced(2, 1),
        ),
        (
            "start: gossip not durable, by start, weak reads",
            Rules {
                gossip_durable: false,
                cut_hides: false,
                ..r()
            },
            Scope {
                weak: true,
                ..buffered(2, 1)
            },
        ),
        (
            "start: gap: void told before it is synced",
            Rules {
                gap_synced: false,
                ..r()
            },
            Scope {
                cutters: 0b0001,
                minters: 0b0001,
                ..synced(1, 2)
            },
        ),
        (
            "start: no commit: another's unclean start is missed",
            peers(),
            Scope {
                minters: 0b0001,
                ..buffered(1, 2)
            },
        ),
        (
            "start: cut replica serves at once",
            Rules {
                cut_hides: false,
                ..r()
            },
            buffered(1, 1),
        ),
        (
            "start: no commit: a newcomer is not told",
            Rules {
                gap_travels: false,
                ..peers()
            },
            Scope {
                moves: 1,
                cutters: 0b0001,
                minters: 0b0001,
                ..synced(1, 1)
            },
        ),
        (
            "start: no commit: a newcomer takes late messages",
            Rules {
                gap_newcomer: false,
                ..peers()
            },
            Scope {
                moves: 1,
                cutters: 0b0001,
                minters: 0b0001,
                ..synced(1, 1)
            },
        ),
    ]
}
