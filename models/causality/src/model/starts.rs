//! Unclean starts (rule 22): a power cut discards the unsynced end of a node's log.
//!
//! `Freeze` marks a node's last sync, and `Cut` returns the node to that state. The node may have
//! sent versions that it no longer holds. Their dots form its *gap*, which `Void` declares unused
//! after the node has pulled from every other replica.

use super::{CTRS, EPOCHS, GAP_CLOSE, GAP_SEEN, NODES, Node, Sess, State, World, bit, inc_mask};

impl World {
    /// Marks the last sync before a power cut.
    pub(super) fn freeze(&self, s: &mut State, r: u8) -> bool {
        if s.used.cuts >= self.scope.cuts
            || self.scope.cutters & bit(r) == 0
            || s.frozen & bit(r) != 0
            || !Self::replica(s, r)
        {
            return false;
        }
        s.used.cuts += 1;
        s.frozen |= bit(r);
        s.disk[r as usize] = s.nodes[r as usize];
        true
    }

    /// Restarts the node from its last sync. Its epoch and its counter mark are always synced.
    pub(super) fn cut(&self, s: &mut State, r: u8) -> bool {
        if s.frozen & bit(r) == 0 {
            return false;
        }
        let (rules, i) = (&self.rules, r as usize);
        let memory = s.nodes[i];
        let recovered = self.recover(s, r);
        s.frozen &= !bit(r);
        s.disk[i] = Node::default();
        if s.sess.dst == r {
            s.sess = Sess::default();
        }
        s.nodes[i] = recovered;
        self.learn(s, r, memory.epoch);
        if rules.gap_new_inc {
            s.retired[i] |= inc_mask(memory.inc);
            self.fresh_inc(s, r);
        }
        if rules.gap_commit && rules.gap == GAP_CLOSE {
            if !self.commit_start(s, r, recovered.gap) {
                return false;
            }
        } else {
            // The node remains the same replica. Only the incarnation in its new dots changes.
            for conf in &mut s.conf[..=s.m as usize] {
                if conf.incs[i] == memory.inc {
                    conf.incs[i] = s.nodes[i].inc;
                }
            }
        }
        if !rules.gossip_durable {
            s.old_s[i] |= memory.s;
            s.old_e[i] = if rules.gap_commit { s.m } else { EPOCHS as u8 };
        }
        self.forgive(s, memory.s & !recovered.s);
        true
    }

    /// Adds the gap to the minter's seen-clock, once no other node can supply one of its dots.
    pub(super) fn void_gap(&self, s: &mut State, r: u8) -> bool {
        let (rules, node) = (&self.rules, s.nodes[r as usize]);
        if node.gap == 0 || !Self::replica(s, r) || rules.gap_synced && s.frozen & bit(r) != 0 {
            return false;
        }
        let others = Self::all(&s.conf[node.epoch as usize]) & !bit(r);
        let unasked = node.owe & others;
        let must_ask = if rules.gap_all {
            unasked != 0
        } else {
            unasked == others
        };
        let missing = node.gap & !node.s;
        if must_ask || rules.gap_hints && self.dots(s, s.nodes[3].hints) & missing != 0 {
            return false;
        }
        s.voided |= missing;
        s.nodes[r as usize].s |= node.gap;
        s.nodes[r as usize].gap = 0;
        true
    }

    /// Returns the state of the node that would survive a power cut now.
    pub(super) fn durable<'a>(&self, s: &'a State, r: u8) -> &'a Node {
        if s.frozen & bit(r) != 0 && self.rules.claims_durable {
            &s.disk[r as usize]
        } else {
            &s.nodes[r as usize]
        }
    }

    /// Returns the seen-clock that the node reports to its peers.
    pub(super) fn gossiped(&self, s: &State, r: u8) -> u32 {
        if s.frozen & bit(r) != 0 && self.rules.gossip_durable {
            s.disk[r as usize].s
        } else {
            s.nodes[r as usize].s
        }
    }

    /// Returns the dots that the node accepts only through repair (rules 8 and 9).
    pub(super) fn closed(&self, s: &State, r: u8) -> u32 {
        let node = &s.nodes[r as usize];
        s.conf[node.epoch as usize].closing | node.closed
    }

    /// Discards the records of earlier starts when a disk is replaced, restored or repaired.
    /// Rule 14 then settles the incarnations of those starts.
    pub(super) fn new_disk(&self, s: &mut State, r: u8) {
        s.frozen &= !bit(r);
        s.disk[r as usize] = Node::default();
        s.retired[r as usize] = 0;
        s.nodes[r as usize].gap = 0;
    }

    /// Weakens the promises of a buffered namespace for the writes of which a copy was lost.
    /// A write without any copy may be gone, and strict reads may miss one that lost W copies.
    pub(super) fn forgive(&self, s: &mut State, lost: u32) {
        let replicas = Self::all(self.cur(s)) & !s.down;
        for w in 0..s.n {
            let dot = self.dot(s, w);
            if lost & dot == 0 || !self.scope.buffered {
                continue;
            }
            let copies = (0..NODES as u8)
                .filter(|r| replicas & bit(*r) != 0 && s.nodes[*r as usize].s & dot != 0)
                .count() as u32;
            let hinted = s.nodes[3].hints & bit(w) != 0;
            let op = &mut s.ops[w as usize];
            if copies == 0 && !hinted {
                (op.acked, op.sloppy) = (false, false);
            }
            op.lost += 1;
            let quorum = self.scope.w;
            op.soft |= u32::from(op.lost) >= quorum || copies < quorum && self.scope.weak;
        }
    }

    /// Returns the state that the node reads from its disk after a power cut.
    fn recover(&self, s: &State, r: u8) -> Node {
        let (rules, memory) = (&self.rules, s.nodes[r as usize]);
        let mut node = Node {
            hints: memory.hints,
            closed: memory.closed,
            ..s.disk[r as usize]
        };
        if rules.ctr_mark {
            node.ctr = memory.ctr;
        }
        if self.scope.buffered && rules.cut_hides || rules.gap == GAP_CLOSE {
            node.owe = Self::all(&s.conf[memory.epoch as usize]) & !bit(r);
        }
        let issued = ((1 << memory.ctr) - 1) << (memory.inc * CTRS);
        match rules.gap {
            GAP_SEEN => node.s |= issued,
            GAP_CLOSE if rules.gap_new_inc => node.gap |= inc_mask(memory.inc) & !node.s,
            GAP_CLOSE => node.gap |= issued & !node.s,
            _ => {}
        }
        node
    }

    /// Commits the node's new incarnation and closes its gap. Fails if no epoch is left.
    fn commit_start(&self, s: &mut State, r: u8, gap: u32) -> bool {
        let (mut conf, node) = (*self.cur(s), &mut s.nodes[r as usize]);
        if Self::all(&conf) & bit(r) != 0 {
            conf.incs[r as usize] = node.inc;
            if node.owe != 0 {
                node.owe = Self::all(&conf) & !bit(r);
            }
        }
        if self.rules.gap_refuse {
            conf.closing |= gap;
        }
        let committed = self.commit(s, conf);
        if committed {
            self.learn(s, r, s.m);
        }
        committed
    }
}
