//! [`Term`]: the right of one feeder to write a standby.
//!
//! A mirror or an import makes its destination a standby, which starts a new term and ends the previous
//! feeder. Each request of the feeder names that term, so the server refuses it once the namespace has
//! been promoted, replaced or taken by another feeder.

pub(crate) mod heartbeat;

use std::sync::Arc;

use anyhow::{Context, Result};
use ringwood_api::error::Code;
use ringwood_api::json::{
    Feeder, FenceBody, FenceReply, Following, NamespaceRole, RoleBody, RoleReply, TermId,
};
use ringwood_cli_core::client::{Client, ClientError, ErrorExt};
use ringwood_cli_core::outcome::Restated;
use ringwood_cli_core::retry::Retry;
use ringwood_client::blocking::Wait;

/// The present term of a standby, which this process holds.
#[derive(Debug)]
pub struct Term {
    client: Client,
    retry: Arc<Retry>,
    id: TermId,
    following: Following,
}

impl Term {
    /// Makes the client's namespace a standby, if its term is still the one that was `seen`.
    ///
    /// # Errors
    /// `TERM_ENDED` if the role has changed since, or any failure of the request.
    pub fn take(
        client: &Client,
        retry: &Arc<Retry>,
        seen: &RoleReply,
        following: Following,
    ) -> Result<Self> {
        let role = NamespaceRole::Standby(following.clone());
        let id = change_role(client, retry, &seen.current, &role)?;
        Ok(Self {
            client: client.with_term(&id)?,
            retry: Arc::clone(retry),
            id,
            following,
        })
    }

    /// Returns a client that names this term. It is valid only until the term changes.
    pub const fn client(&self) -> &Client {
        &self.client
    }

    /// Returns the retry state of this term's requests.
    pub fn retry(&self) -> &Retry {
        &self.retry
    }

    /// Returns the namespace and the term.
    pub const fn id(&self) -> &TermId {
        &self.id
    }

    /// Returns whether the standby refuses the reads of other clients.
    pub const fn is_loading(&self) -> bool {
        self.following.is_loading
    }

    /// Starts a new term, so that a [fence](Self::fence) covers this feeder's own writes so far.
    ///
    /// # Errors
    /// As [`Self::take`].
    pub fn renew(&mut self) -> Result<()> {
        self.set_loading(self.is_loading())
    }

    /// Starts a new term in which the standby refuses or serves the reads of other clients.
    ///
    /// # Errors
    /// As [`Self::take`].
    pub fn set_loading(&mut self, is_loading: bool) -> Result<()> {
        let following = Following {
            is_loading,
            ..self.following.clone()
        };
        let seen = RoleReply {
            current: self.id.clone(),
            ..RoleReply::default()
        };
        *self = Self::take(&self.client, &self.retry, &seen, following)?;
        Ok(())
    }

    /// Waits until no write of an earlier term can still be applied.
    ///
    /// # Errors
    /// As [`Self::take`].
    pub fn fence(&self) -> Result<FenceReply> {
        fence(&self.client, &self.retry, &self.id)
    }

    /// Checks that this is still the present term.
    ///
    /// # Errors
    /// As [`Self::take`].
    pub fn check(&self) -> Result<()> {
        // The node may not have applied this term yet.
        let seen = read_role(&self.client, &self.retry)?.current;
        match seen.uid == self.id.uid && seen.term <= self.id.term {
            true => Ok(()),
            false => Err(ClientError::new(Code::TermEnded, "the term has ended").into()),
        }
    }

    /// Makes the namespace a primary, and returns the term in which it is one.
    ///
    /// # Errors
    /// As [`Self::take`].
    pub fn finish(&self) -> Result<TermId> {
        change_role(&self.client, &self.retry, &self.id, &NamespaceRole::Primary)
    }
}

/// Returns the role and the term of the client's namespace.
///
/// # Errors
/// If the request fails, or the server runs a release without standbys.
pub fn read_role(client: &Client, retry: &Retry) -> Result<RoleReply> {
    let role = retry.run(|| client.admin().role(client.namespace()).wait());
    role.map_err(|error| explain_release(client, error))
}

/// Checks that the cluster can keep a standby. The client's namespace need not exist.
///
/// # Errors
/// As [`read_role`].
pub fn check_release(client: &Client, retry: &Retry) -> Result<()> {
    match retry.run(|| client.admin().role(client.namespace()).wait()) {
        Err(error) if !error.is(Code::NamespaceNotFound) => Err(explain_release(client, error)),
        _ => Ok(()),
    }
}

/// Gives the client's namespace a role, if it is in the `expected` term. Returns the new term.
///
/// # Errors
/// `TERM_ENDED` if another command has changed the role first, or any failure of the request.
pub fn change_role(
    client: &Client,
    retry: &Retry,
    expected: &TermId,
    role: &NamespaceRole,
) -> Result<TermId> {
    let mut body = RoleBody {
        expected: expected.clone(),
        role: role.clone(),
    };
    loop {
        let unknown = retry.unknown_outcomes();
        let error = match retry.run(|| client.admin().set_role(client.namespace(), &body).wait()) {
            Ok(reply) => return Ok(reply.current),
            Err(error) if error.is(Code::TermEnded) && retry.unknown_outcomes() > unknown => error,
            Err(error) => return Err(explain_release(client, error)),
        };
        // An attempt without a response may have made the change.
        let present = read_role(client, retry)?;
        body.expected.term += 1;
        if present.current != body.expected || present.role != body.role {
            return Err(error.into());
        }
        // Another feeder may have made the same change, so only a further term is certainly ours.
        if !matches!(role, NamespaceRole::Standby(_)) {
            return Ok(present.current);
        }
    }
}

/// Waits until no write of a term before `expected` can still be applied to the client's namespace.
///
/// # Errors
/// `TERM_ENDED` if `expected` is not the present term, or any failure of the request.
pub fn fence(client: &Client, retry: &Retry, expected: &TermId) -> Result<FenceReply> {
    let body = FenceBody {
        expected: expected.clone(),
    };
    let reply = retry.run(|| client.admin().fence(client.namespace(), &body).wait());
    reply.context("cannot wait for the earlier writes to the destination")
}

/// Replaces the `error` of a feeder with its cause, if the term that `client` names has ended.
pub fn explain_end(client: &Client, retry: &Retry, error: anyhow::Error) -> anyhow::Error {
    let is_outage = (error.downcast_ref::<ClientError>()).is_some_and(ErrorExt::is_worth_waiting);
    let Some(held) = client.options().term.as_ref().filter(|_| !is_outage) else {
        return error;
    };
    let name = client.namespace();
    let (what, help) = match retry.run(|| client.admin().role(name).wait()) {
        Ok(present) if present.current.uid != held.uid => (
            "has been restored or created again".to_owned(),
            "check that the name belongs to the right namespace",
        ),
        Ok(present) if present.current.term > held.term => match present.role {
            NamespaceRole::Standby(following) => (
                format!(
                    "is being promoted, or has been taken by another {}",
                    command_of(following.feeder)
                ),
                "only one command feeds a namespace; if two services run it, stop one for good",
            ),
            NamespaceRole::Primary | NamespaceRole::Stopped { .. } => (
                "has been promoted".to_owned(),
                "it now takes the writes of its clients, so do not start this command again",
            ),
        },
        Err(missing) if missing.is(Code::NamespaceNotFound) => (
            "has been dropped".to_owned(),
            "`ringwood namespace list --dropped` lists the trash",
        ),
        _ => return error,
    };
    let message = format!("the destination {name} {what}, so this command has stopped writing it");
    refusal(Code::TermEnded, message, help)
}

/// Returns the command line by which users know a kind of feeder.
pub const fn command_of(feeder: Feeder) -> &'static str {
    match feeder {
        Feeder::Mirror => "`ringwood mirror`",
        Feeder::ModeChange => "`ringwood namespace set --mode`",
        Feeder::RedisImport => "`ringwood import redis`",
        Feeder::EtcdImport => "`ringwood import etcd`",
    }
}

/// Returns an error with the exit code of `code`.
pub fn refusal(code: Code, message: String, help: &str) -> anyhow::Error {
    let help = help.to_owned();
    anyhow::Error::from(ClientError::new(code, "")).context(Restated { message, help })
}

fn explain_release(client: &Client, error: ClientError) -> anyhow::Error {
    if !error.is(Code::RouteNotFound) && !error.is(Code::UpgradeRequired) {
        return error.into();
    }
    anyhow::Error::from(error).context(Restated {
        message: format!(
            "the cluster at {} cannot keep a standby, because a node runs a release before 0.20.0",
            client.base()
        ),
        help: "upgrade all of its nodes first; `ringwood status` shows their releases".to_owned(),
    })
}
