//! The client's operations that only strong namespaces have: transactions, leases and locks.

use std::hash::{BuildHasher, RandomState};

use percent_encoding::{NON_ALPHANUMERIC, percent_encode, utf8_percent_encode};
use ringwood_api::json::{
    LeaseBody, LeaseReply, LockBody, LockReply, NamespaceReply, RevokeReply, TxnBody, TxnReply,
};
use ureq::http::Method;

use super::data::{IDEMPOTENCY_KEY, add_header};
use super::{Client, Expected, Reply, Request, Result};

/// Returns an idempotency key that no other request has.
pub(crate) fn new_idempotency_key() -> String {
    // The operating system seeds the hasher with 128 random bits.
    let random = RandomState::new();
    format!("{:016x}{:016x}", random.hash_one(0), random.hash_one(1))
}

impl Client {
    /// Returns whether the namespace is strong.
    pub(crate) fn is_strong(&self) -> Result<bool> {
        let namespace: NamespaceReply = self.get_json(&self.namespace_path())?;
        Ok(namespace.policy.mode == "strong")
    }

    /// Runs a transaction.
    ///
    /// # Errors
    /// [`ClientError`](super::ClientError). If the outcome is unknown, a retry with the same
    /// `idempotency_key` is safe.
    pub(crate) fn transact(
        &self,
        body: &TxnBody,
        idempotency_key: &str,
    ) -> Result<Reply<TxnReply>> {
        let path = self.namespace_path() + "/txn";
        let mut request = Request::new(Method::POST, &path, Expected::Json);
        add_header(&mut request.headers, IDEMPOTENCY_KEY, Some(idempotency_key))?;
        self.send_with_body(request, body)?.json()
    }

    /// Grants a lease in the shard of `key`, and returns its id.
    pub(crate) fn grant(&self, key: &str, ttl_seconds: u64) -> Result<String> {
        let body = LeaseBody {
            ttl: ttl_seconds.into(),
            for_key: Some(key.to_owned()),
            ..LeaseBody::default()
        };
        let granted: LeaseReply = self.post(&(self.namespace_path() + "/leases"), &body)?;
        Ok(granted.lease)
    }

    /// Restarts the timer of a lease.
    pub(crate) fn keep_alive(&self, lease: &str) -> Result<()> {
        let path = self.lease_path(lease) + "/keep-alive";
        let renewed: Result<LeaseReply> = self.post(&path, &serde_json::Map::new());
        renewed.map(drop)
    }

    /// Ends a lease, which releases its locks.
    pub(crate) fn revoke(&self, lease: &str) -> Result<()> {
        let revoked: Result<RevokeReply> = self.delete_json(&self.lease_path(lease));
        revoked.map(drop)
    }

    /// Acquires a lock and returns its fencing token. A retry is always safe.
    pub(crate) fn lock(&self, key: &str, body: &LockBody) -> Result<String> {
        let key = percent_encode(key.as_bytes(), NON_ALPHANUMERIC);
        let path = format!("{}/locks/{key}", self.namespace_path());
        Ok(self.post::<LockReply>(&path, body)?.token)
    }

    fn lease_path(&self, lease: &str) -> String {
        let lease = utf8_percent_encode(lease, NON_ALPHANUMERIC);
        format!("{}/leases/{lease}", self.namespace_path())
    }
}
