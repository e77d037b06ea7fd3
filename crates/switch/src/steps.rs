//! The requests that a [`Switch`](crate::Switch) makes, their replies, and its results.

/// The purpose of a switch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Goal {
    /// The standby becomes the primary, and its source becomes a standby.
    Promote,
    /// The standby takes the name of its source, which goes to the trash.
    Replace,
    /// The standby becomes a primary. Its source is not contacted, and may still accept writes.
    Force,
}

/// One of the two namespaces, named for its role before the switch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    /// The namespace that is copied.
    Source,
    /// The namespace that takes over.
    Standby,
}

/// One term of one namespace.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Term {
    /// Distinguishes the namespace from all others, even from those that have had its name.
    pub uid: String,
    /// The number of the term.
    pub number: u64,
}

/// Decides who may write a namespace.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Role {
    /// Clients write.
    Primary,
    /// Only a feeder writes.
    Standby {
        /// The uid of the source. An import from another system has none.
        source: Option<String>,
    },
    /// Nobody writes.
    Stopped,
}

/// A request to the caller. A [`Term`] in it is a condition: the reply is [`Reply::Ended`] if that term has ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Read the role. A stale reply costs an attempt, because its term has ended. The reply is [`Reply::Role`].
    Read(Side),
    /// Take a new term of the standby, fence its earlier terms, and apply the feed until little remains.
    /// The reply is [`Reply::Term`].
    CatchUp,
    /// Start a new term of the standby in the same role, which ends its feeder. The reply is [`Reply::Term`].
    EndFeeder(Term),
    /// Wait until no write of an earlier term can still be applied. The reply is [`Reply::Done`] or
    /// [`Reply::Unconfirmed`].
    Fence(Side, Term),
    /// Remove the position that the source has from an earlier time as a standby. If it outlasted the demotion, a
    /// feeder would replay old states from it. The reply is [`Reply::Done`].
    ForgetPosition(Term),
    /// Stop the writes of the source. The reply is [`Reply::Term`].
    Stop {
        /// The term of the source.
        source: Term,
        /// The term in which the standby will take over.
        successor: Term,
    },
    /// Apply the feed to its end in the standby's present term, and store that position. The reply is
    /// [`Reply::Done`] only if no write is in doubt.
    Drain,
    /// Note the present end of the standby's own feed. The reply is [`Reply::Done`].
    MarkFeed,
    /// Make the source a standby of the standby. The reply is [`Reply::Term`].
    Demote(Term),
    /// Store the noted position in the source, so that it can follow without a copy. A source that has a position
    /// keeps it (`switch-2`). The reply is [`Reply::Done`].
    StorePosition(Term),
    /// Make the standby a primary. The reply is [`Reply::Term`].
    Promote(Term),
    /// Give the standby the name of the source, and make it a primary. The reply is [`Reply::Done`].
    Swap {
        /// The stopped term of the source.
        source: Term,
        /// The term of the standby.
        standby: Term,
    },
    /// Make the stopped source a primary again. The reply is [`Reply::Term`].
    Resume(Term),
    /// The switch is over.
    End(Outcome),
}

/// The result of an [`Action`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// The present term and role.
    Role(Term, Role),
    /// The action has started this term.
    Term(Term),
    /// The action has succeeded.
    Done,
    /// A node has not confirmed a fence.
    Unconfirmed,
    /// A term that the action needs has ended, possibly through an earlier attempt of the same request.
    Ended,
    /// The action has failed. It may still take effect.
    Failed,
}

/// The result of a switch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The standby has taken over.
    Switched,
    /// The standby is a primary, and this command has not made it one.
    AlreadyPrimary,
    /// The roles permit no switch.
    Refused(Refusal),
    /// The standby has not taken over. The source is a primary, or becomes one again by itself.
    Aborted,
    /// The switch may be complete, or both namespaces may be standbys. The same command finishes it.
    Unfinished,
}

/// The reason why the roles permit no switch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The namespace is the stopped source of another switch.
    Stopped,
    /// The source's name belongs to another namespace than the one that was copied.
    OtherSource,
    /// The addresses and the name of the source lead to the standby itself.
    OwnSource,
    /// The source follows a third namespace, which keeps accepting writes.
    SourceIsStandby,
}
