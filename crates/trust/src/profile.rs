//! [`Profile`]: the fields of a certificate that `webpki` does not expose (RFC 5280, section 4).
//!
//! A full X.509 parser would be a large part of the Rust client's build. This one only splits DER
//! values, and leaves it to `webpki` to refuse a certificate that is not well formed.

use rustls::pki_types::SignatureVerificationAlgorithm;

use crate::error::Defect;

const BOOLEAN: u8 = 1;
const INTEGER: u8 = 2;
const VERSION: u8 = 0xa0;
const EXTENSIONS: u8 = 0xa3;
const PERMITTED: u8 = 0xa0;
/// The tags of `uniformResourceIdentifier` and of `ediPartyName`, which the module `masking` uses in its place.
const URI: u8 = 0x86;
pub(crate) const HIDDEN_URI: u8 = 0xa5;

/// The encoded identifiers of extensions and of extended key usages.
const KEY_USAGE: &[u8] = &[0x55, 0x1d, 15];
const ALTERNATIVE_NAMES: &[u8] = &[0x55, 0x1d, 17];
const BASIC_CONSTRAINTS: &[u8] = &[0x55, 0x1d, 19];
const NAME_CONSTRAINTS: &[u8] = &[0x55, 0x1d, 30];
const EXTENDED_KEY_USAGE: &[u8] = &[0x55, 0x1d, 37];
const ANY_PURPOSE: &[u8] = &[0x55, 0x1d, 37, 0];
const SERVER_AUTH: &[u8] = &[0x2b, 6, 1, 5, 5, 7, 3, 1];
const CLIENT_AUTH: &[u8] = &[0x2b, 6, 1, 5, 5, 7, 3, 2];
/// `certificatePolicies`, `policyMappings`, `policyConstraints` and `inhibitAnyPolicy`. They restrict only
/// a verifier that demands a policy.
const POLICIES: [&[u8]; 4] = [
    &[0x55, 0x1d, 32],
    &[0x55, 0x1d, 33],
    &[0x55, 0x1d, 36],
    &[0x55, 0x1d, 54],
];
/// Bits in the first byte of the key usages.
const DIGITAL_SIGNATURE: u8 = 0x80;
const KEY_ENCIPHERMENT: u8 = 0x20;
const KEY_AGREEMENT: u8 = 8;
const KEY_CERT_SIGN: u8 = 4;

/// The end of a connection that a certificate identifies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// The end that accepts the connection.
    Server,
    /// The end that opens it.
    Client,
}

/// One DER value.
#[derive(Clone, Copy)]
pub(crate) struct Value<'a> {
    tag: u8,
    pub(crate) content: &'a [u8],
    /// The tag, the length and the content.
    pub(crate) whole: &'a [u8],
}

/// The fields of one certificate. An optional field is `None` if its extension is absent.
#[derive(Default)]
pub(crate) struct Profile<'a> {
    /// The part that the issuer has signed.
    pub(crate) signed: &'a [u8],
    signature_algorithm: &'a [u8],
    signature: &'a [u8],
    /// The first and the last moment at which the certificate is valid.
    pub(crate) validity: Vec<Value<'a>>,
    pub(crate) issuer: &'a [u8],
    pub(crate) subject: &'a [u8],
    /// The `SubjectPublicKeyInfo`.
    pub(crate) key: &'a [u8],
    is_version_1: bool,
    is_ca: Option<bool>,
    /// The digits of the `pathLenConstraint`.
    pub(crate) path_len: Option<&'a [u8]>,
    key_usages: Option<u8>,
    /// The byte that marks each extension about policies as critical.
    pub(crate) critical_policies: Vec<&'a [u8]>,
    purposes: Option<Vec<Value<'a>>>,
    pub(crate) uris: Vec<&'a [u8]>,
    /// The name constraints on URIs.
    pub(crate) permitted: Vec<Value<'a>>,
    pub(crate) excluded: Vec<Value<'a>>,
}

impl<'a> Profile<'a> {
    /// Returns `None` for a malformed certificate.
    pub(crate) fn parse(der: &'a [u8]) -> Option<Self> {
        let [signed, signature_algorithm, signature] = members(der)?[..] else {
            return None;
        };
        let fields = split(signed.content)?;
        let is_version_1 = fields.first()?.tag != VERSION;
        let [
            _serial,
            _algorithm,
            issuer,
            validity,
            subject,
            key,
            rest @ ..,
        ] = &fields[usize::from(!is_version_1)..]
        else {
            return None;
        };
        let mut profile = Self {
            signed: signed.whole,
            signature_algorithm: signature_algorithm.content,
            signature: signature.content,
            validity: split(validity.content)?,
            issuer: issuer.whole,
            subject: subject.whole,
            key: key.whole,
            is_version_1,
            ..Self::default()
        };
        for list in rest.iter().filter(|field| field.tag == EXTENSIONS) {
            for extension in members(list.content)? {
                let parts = split(extension.content)?;
                if let [id, flag, _] = parts[..]
                    && POLICIES.contains(&id.content)
                    && flag.content == [0xff]
                {
                    profile.critical_policies.push(flag.content);
                }
                profile.read_extension(parts.first()?.content, parts.last()?.content)?;
            }
        }
        Some(profile)
    }

    pub(crate) fn is_self_issued(&self) -> bool {
        self.issuer == self.subject
    }

    /// Returns whether the key of `issuer` has signed this certificate with one of the `algorithms`.
    pub(crate) fn is_signed_by(
        &self,
        issuer: &Profile<'_>,
        algorithms: &[&dyn SignatureVerificationAlgorithm],
    ) -> bool {
        let Some(&[key_algorithm, key]) = members(issuer.key).as_deref() else {
            return false;
        };
        // The first byte of a bit string is the number of unused bits.
        let ([0, key @ ..], [0, signature @ ..]) = (key.content, self.signature) else {
            return false;
        };
        algorithms.iter().any(|one| {
            *one.public_key_alg_id() == *key_algorithm.content
                && *one.signature_alg_id() == *self.signature_algorithm
                && one.verify_signature(key, self.signed, signature).is_ok()
        })
    }

    /// Checks that the key usages allow the key to be used in a handshake. The rule is OpenSSL's.
    pub(crate) fn check_key_usage(&self, purpose: Purpose) -> Result<(), Defect> {
        let suitable = match purpose {
            Purpose::Server => DIGITAL_SIGNATURE | KEY_AGREEMENT | KEY_ENCIPHERMENT,
            Purpose::Client => DIGITAL_SIGNATURE | KEY_AGREEMENT,
        };
        match self.key_usages {
            Some(bits) if bits & suitable == 0 => Err(Defect::KeyUsage),
            _ => Ok(()),
        }
    }

    /// Returns whether the extended key usages allow `purpose`.
    pub(crate) fn allows(&self, purpose: Purpose) -> bool {
        let wanted = match purpose {
            Purpose::Server => SERVER_AUTH,
            Purpose::Client => CLIENT_AUTH,
        };
        let is_wanted = |one: &Value<'_>| one.content == wanted || one.content == ANY_PURPOSE;
        (self.purposes.as_ref()).is_none_or(|all| all.iter().any(is_wanted))
    }

    /// Checks that the certificate may sign others.
    pub(crate) fn check_is_ca(&self) -> Result<(), Defect> {
        let signs_certificates = self.key_usages.map(|bits| bits & KEY_CERT_SIGN != 0);
        // Like OpenSSL, accept the two kinds of root that predate the basic constraints.
        let is_old_root =
            self.is_version_1 && self.is_self_issued() || signs_certificates == Some(true);
        if !self.is_ca.unwrap_or(is_old_root) {
            return Err(Defect::IssuerIsNoCa);
        }
        match signs_certificates {
            Some(false) => Err(Defect::IssuerMayNotSign),
            _ => Ok(()),
        }
    }

    /// Checks that the certificate may be the issuer above the CAs `below`, in a path for `purpose`.
    pub(crate) fn check_issuer(&self, below: &[Self], purpose: Purpose) -> Result<(), Defect> {
        self.check_is_ca()?;
        if !self.allows(purpose) {
            return Err(Defect::IssuerPurpose);
        }
        let path_len = below.iter().filter(|ca| !ca.is_self_issued()).count();
        match self.path_len.map(number) {
            Some(max) if path_len > max => Err(Defect::PathLength),
            _ => Ok(()),
        }
    }

    fn read_extension(&mut self, id: &[u8], value: &'a [u8]) -> Option<()> {
        match id {
            BASIC_CONSTRAINTS => {
                let fields = members(value)?;
                let find = |tag| fields.iter().find(|field| field.tag == tag);
                self.is_ca = Some(find(BOOLEAN).is_some_and(|flag| flag.content == [0xff]));
                self.path_len = find(INTEGER).map(|len| len.content);
            }
            KEY_USAGE => {
                // The first byte is the number of unused bits.
                let bits = split(value)?.first()?.content.get(1).copied();
                self.key_usages = Some(bits.unwrap_or(0));
            }
            EXTENDED_KEY_USAGE => self.purposes = Some(members(value)?),
            ALTERNATIVE_NAMES => {
                let names = members(value)?.into_iter();
                let uris = names.filter(|name| name.tag == URI);
                self.uris.extend(uris.map(|name| name.content));
            }
            NAME_CONSTRAINTS => {
                for list in members(value)? {
                    for subtree in split(list.content)? {
                        let base = *split(subtree.content)?.first()?;
                        match (base.tag, list.tag) {
                            (URI | HIDDEN_URI, PERMITTED) => self.permitted.push(base),
                            (URI | HIDDEN_URI, _) => self.excluded.push(base),
                            _ => {}
                        }
                    }
                }
            }
            _ => {}
        }
        Some(())
    }
}

/// Returns the members of the sequence with which `input` starts.
fn members(input: &[u8]) -> Option<Vec<Value<'_>>> {
    split(split(input)?.first()?.content)
}

/// Splits `input` into consecutive values.
fn split(mut input: &[u8]) -> Option<Vec<Value<'_>>> {
    let mut values = Vec::new();
    while let [tag, first, rest @ ..] = input {
        let (len, rest) = match first.checked_sub(0x80) {
            None => (usize::from(*first), rest),
            Some(digits) => {
                let (digits, rest) = rest.split_at_checked(digits.into())?;
                (number(digits), rest)
            }
        };
        let (content, rest) = rest.split_at_checked(len)?;
        values.push(Value {
            tag: *tag,
            content,
            whole: &input[..input.len() - rest.len()],
        });
        input = rest;
    }
    input.is_empty().then_some(values)
}

/// Reads a big-endian number, which saturates.
fn number(digits: &[u8]) -> usize {
    let append = |sum: usize, &digit: &u8| sum.saturating_mul(256).saturating_add(digit.into());
    digits.iter().fold(0, append)
}
