//! Verifies a request body against the digests that the client has sent with it.
//!
//! The fields are `Content-Digest` and `Repr-Digest` (RFC 9530), and the obsolete `Digest` and
//! `Content-MD5`. They all describe the same bytes here, because a body is never a part of a value.
//!
//! The body is hashed as it arrives, and a mismatch is an error in place of its end. No handler acts on
//! a body before its end, so a mismatch changes nothing. A digest that cannot be verified is an error
//! too, because the client would otherwise rely on a check that did not happen.

use hyper::header::{self, HeaderMap, HeaderName, HeaderValue};
use md5::Md5;
use ringwood_api::error::Code;
use sha2::digest::DynDigest;
use sha2::{Sha256, Sha512};

use crate::http::response::problem::{Problem, Result};

const CONTENT_MD5: &str = "Content-MD5";
const FIELDS: [&str; 4] = ["Content-Digest", "Repr-Digest", "Digest", CONTENT_MD5];
const WANT_CONTENT_DIGEST: HeaderName = HeaderName::from_static("want-content-digest");

/// The digests of one request, and the hashes of its body so far.
#[derive(Default)]
pub(super) struct Digests {
    claims: Vec<Claim>,
    hashers: Vec<(Algorithm, Box<dyn DynDigest + Send + Sync>)>,
    /// The error for an invalid header, which the first read of the body returns.
    invalid: Option<Box<Problem>>,
}

/// One digest that the client has sent.
struct Claim {
    field: &'static str,
    algorithm: Algorithm,
    digest: Vec<u8>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Algorithm {
    Sha256,
    Sha512,
    Md5,
}

impl Digests {
    /// Prepares the verification of the digests in `headers`, and of those that `Trailer` announces.
    #[cold]
    pub(super) fn of(headers: &HeaderMap) -> Self {
        let mut digests = Self::default();
        digests.invalid = digests.add(headers).err();
        // A trailer names its algorithm only after the body.
        let needs_all = members(headers, header::TRAILER.as_str())
            .any(|name| FIELDS.iter().any(|field| field.eq_ignore_ascii_case(&name)));
        for algorithm in Algorithm::ALL {
            if needs_all || digests.claims.iter().any(|one| one.algorithm == algorithm) {
                digests.hashers.push((algorithm, algorithm.hasher()));
            }
        }
        digests
    }

    /// Adds the digests among the headers or the trailers of the request.
    ///
    /// # Errors
    /// `HEADER_INVALID` if a digest is malformed, or if none has a supported algorithm.
    #[cold]
    pub(super) fn add(&mut self, fields: &HeaderMap) -> Result<()> {
        let mut unsupported = None;
        for field in FIELDS {
            for member in members(fields, field) {
                match Claim::parse(field, &member)? {
                    Some(claim) => self.claims.push(claim),
                    None => unsupported = Some(field),
                }
            }
        }
        let Some(field) = unsupported.filter(|_| self.claims.is_empty()) else {
            return Ok(());
        };
        let detail = format!("{field} has no supported algorithm; use sha-256, sha-512 or md5");
        let wanted = HeaderValue::from_static("sha-256=10, sha-512=9");
        Err(Problem::new(Code::HeaderInvalid, detail).header(WANT_CONTENT_DIGEST, wanted))
    }

    /// Hashes the next bytes of the body. If they are the last ones, it verifies all digests.
    ///
    /// # Errors
    /// `DIGEST_MISMATCH`, or `HEADER_INVALID` for a digest that cannot be verified.
    #[cold]
    pub(super) fn update(&mut self, data: &[u8], is_last: bool) -> Result<()> {
        if let Some(problem) = &self.invalid {
            return Err(problem.clone());
        }
        for (_, hasher) in &mut self.hashers {
            hasher.update(data);
        }
        if !is_last {
            return Ok(());
        }
        let hashers = self.hashers.drain(..);
        let found = Vec::from_iter(hashers.map(|(name, hasher)| (name, hasher.finalize())));
        self.claims.drain(..).try_for_each(|one| one.verify(&found))
    }
}

impl Claim {
    /// Parses a member of `field`, such as `sha-256=:BASE64:`. Returns `None` for an unknown algorithm.
    fn parse(field: &'static str, member: &str) -> Result<Option<Self>> {
        let (name, value) = match field {
            CONTENT_MD5 => (Algorithm::Md5.name(), member),
            _ => member.split_once('=').unwrap_or((member, "")),
        };
        let mut algorithms = Algorithm::ALL.into_iter();
        let Some(algorithm) = algorithms.find(|one| one.name().eq_ignore_ascii_case(name)) else {
            return Ok(None);
        };
        let (value, _parameters) = value.split_once(';').unwrap_or((value, ""));
        let len = algorithm.hasher().output_size();
        match base64_simd::forgiving_decode_to_vec(value.trim_matches(':').as_bytes()) {
            Ok(digest) if digest.len() == len => Ok(Some(Self {
                field,
                algorithm,
                digest,
            })),
            _ => Err(Problem::new(
                Code::HeaderInvalid,
                format!("{field} must have the {len} bytes of the {name} digest in base64"),
            )),
        }
    }

    fn verify(&self, found: &[(Algorithm, Box<[u8]>)]) -> Result<()> {
        let field = self.field;
        let Some((_, digest)) = found.iter().find(|(one, _)| *one == self.algorithm) else {
            let detail = format!("the trailer {field} must be announced in the header Trailer");
            return Err(Problem::new(Code::HeaderInvalid, detail));
        };
        if digest[..] == self.digest[..] {
            return Ok(());
        }
        let detail = format!(
            "the body does not match its {field}: the {} digest of the received bytes is {}",
            self.algorithm.name(),
            base64_simd::STANDARD.encode_to_string(digest)
        );
        Err(Problem::new(Code::DigestMismatch, detail))
    }
}

impl Algorithm {
    const ALL: [Self; 3] = [Self::Sha256, Self::Sha512, Self::Md5];

    fn name(self) -> &'static str {
        match self {
            Self::Sha256 => "sha-256",
            Self::Sha512 => "sha-512",
            Self::Md5 => "md5",
        }
    }

    fn hasher(self) -> Box<dyn DynDigest + Send + Sync> {
        match self {
            Self::Sha256 => Box::new(Sha256::default()),
            Self::Sha512 => Box::new(Sha512::default()),
            Self::Md5 => Box::new(Md5::default()),
        }
    }
}

/// Returns the non-empty members of the comma-separated list in all lines of the field `name`.
fn members(fields: &HeaderMap, name: &str) -> impl Iterator<Item = String> {
    let lines = fields.get_all(name).into_iter();
    let members = lines.flat_map(|line| line.as_bytes().split(|&byte| byte == b','));
    members
        .map(|member| String::from_utf8_lossy(member.trim_ascii()).into_owned())
        .filter(|member| !member.is_empty())
}
