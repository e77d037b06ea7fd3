//! [`Roots`]: the trusted certificates, and the verification of a chain against them.

use std::cell::RefCell;
use std::sync::OnceLock;
use std::{fmt, ptr};

use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::{CertificateDer, SignatureVerificationAlgorithm, UnixTime};
use rustls::{CertificateError, DistinguishedName};
use webpki::{EndEntityCert, KeyUsage, VerifiedPath};

use crate::error::convert;
use crate::hierarchy::{Hierarchy, Trusted};
use crate::masking::{Originals, Unmasking, mask};
use crate::profile::{Profile, Purpose};
use crate::uri;

type Result<T> = std::result::Result<T, CertificateError>;

/// The certificates of a CA file. Each one is trusted as itself, and a CA also as an issuer.
///
/// The validity of a CA in the file is not checked. The constraints of its issuers in the file apply to it.
pub struct Roots {
    pub(crate) algorithms: WebPkiSupportedAlgorithms,
    /// The issuers from which a client should choose its certificate.
    pub(crate) hints: Vec<DistinguishedName>,
    certificates: Vec<Trusted>,
    /// Follows from `certificates`, at the first verification.
    hierarchy: OnceLock<Hierarchy>,
}

/// The certificate that is being verified.
struct Leaf<'a> {
    original: &'a CertificateDer<'a>,
    copy: &'a CertificateDer<'a>,
    /// The parsed copy.
    parsed: EndEntityCert<'a>,
    profile: Profile<'a>,
    purpose: Purpose,
    now: UnixTime,
}

impl Roots {
    /// Returns an empty set that verifies signatures with `algorithms`.
    #[must_use]
    pub const fn new(algorithms: WebPkiSupportedAlgorithms) -> Self {
        Self {
            algorithms,
            hints: Vec::new(),
            certificates: Vec::new(),
            hierarchy: OnceLock::new(),
        }
    }

    /// Trusts a certificate.
    ///
    /// # Errors
    /// Fails if it is malformed.
    pub fn add(&mut self, der: CertificateDer<'static>) -> Result<()> {
        let copy = mask(&der);
        let anchor = webpki::anchor_from_trusted_cert(&copy).map_err(convert)?;
        let profile = parse(&der)?;
        let hint = if profile.check_is_ca().is_ok() {
            profile.subject
        } else {
            profile.issuer
        };
        self.hints.push(hint.to_vec().into());
        let anchor = anchor.to_owned();
        self.certificates.push(Trusted { der, anchor });
        self.hierarchy.take();
        Ok(())
    }

    /// Returns whether no certificate is trusted.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.certificates.is_empty()
    }

    /// Returns whether a certificate may issue others if it is trusted.
    #[must_use]
    pub fn is_ca(der: &[u8]) -> bool {
        Profile::parse(der).is_some_and(|profile| profile.check_is_ca().is_ok())
    }

    /// Verifies a certificate, but not its host name. Returns the `SubjectPublicKeyInfo` of each of its
    /// authorities, the nearest first. These are its own key if the certificate itself is trusted, and
    /// the issuers in all of its valid paths.
    ///
    /// `name` is the name by which the caller identifies the certificate. If it has the form of a URI,
    /// it must satisfy the constraints on URIs, whichever field it comes from.
    ///
    /// # Errors
    /// The reason why no path is valid.
    pub fn verify(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        purpose: Purpose,
        name: Option<&str>,
        now: UnixTime,
    ) -> Result<Vec<Vec<u8>>> {
        let copy = mask(certificate);
        let mut leaf = Leaf {
            original: certificate,
            copy: &copy,
            parsed: EndEntityCert::try_from(&copy).map_err(convert)?,
            profile: parse(certificate)?,
            purpose,
            now,
        };
        let name = name.filter(|name| name.contains("://"));
        leaf.profile.uris.extend(name.map(str::as_bytes));
        let mut found = self.find_authorities(&leaf, intermediates);
        if (self.certificates.iter()).any(|trusted| trusted.der[..] == certificate[..]) {
            leaf.check_without_issuer()?;
            found = Ok([vec![leaf.profile.key.to_vec()], found.unwrap_or_default()].concat());
        }
        let authorities = found?;
        leaf.profile.check_key_usage(purpose)?;
        Ok(authorities)
    }

    fn find_authorities(
        &self,
        leaf: &Leaf<'_>,
        sent: &[CertificateDer<'_>],
    ) -> Result<Vec<Vec<u8>>> {
        let file = (self.hierarchy)
            .get_or_init(|| Hierarchy::new(&self.certificates, self.algorithms.all));
        let copies = sent.iter().map(|der| mask(der));
        let copies = Vec::from_iter(copies.chain(file.intermediates.iter().cloned()));
        let pairs = (copies.iter()).zip(sent.iter().chain(&file.intermediate_originals));
        // The leaf comes first, so that no other certificate can stand in for it.
        let originals = Originals::new([(leaf.copy, leaf.original)].into_iter().chain(pairs));
        let unmasking = Vec::from_iter(self.algorithms.all.iter().map(|&algorithm| Unmasking {
            algorithm,
            originals: &originals,
        }));
        let algorithms = unmasking.iter();
        let algorithms = algorithms.map(|one| one as &dyn SignatureVerificationAlgorithm);

        // Every path is refused here, so that `webpki` goes on to the next one.
        let paths = RefCell::new(Vec::new());
        let record = |path: &VerifiedPath<'_>| -> std::result::Result<(), webpki::Error> {
            (paths.borrow_mut()).push(leaf.check_path(path, file, &originals));
            Err(webpki::Error::UnknownIssuer)
        };
        let searched = leaf.parsed.verify_for_usage(
            &Vec::from_iter(algorithms),
            &file.anchors,
            &copies,
            leaf.now,
            leaf.usage(),
            None,
            Some(&record),
        );
        let paths = paths.into_inner();
        let authorities = nearest_first(paths.iter().flatten());
        if !authorities.is_empty() {
            return Ok(authorities);
        }
        let defect = paths.into_iter().find_map(Result::err);
        Err(defect.unwrap_or_else(|| match searched.err() {
            // OpenSSL marks a self-signed certificate as a CA's. Its real problem is that it is not trusted.
            Some(webpki::Error::CaUsedAsEndEntity) if leaf.profile.is_self_issued() => {
                CertificateError::UnknownIssuer
            }
            error => error.map_or(CertificateError::UnknownIssuer, convert),
        }))
    }
}

impl Leaf<'_> {
    /// Applies the rules that `webpki` lacks to a path that it has accepted. Returns the issuers' keys.
    fn check_path(
        &self,
        path: &VerifiedPath<'_>,
        file: &Hierarchy,
        originals: &Originals<'_>,
    ) -> Result<Vec<Vec<u8>>> {
        let mut roots = file.anchors.iter().zip(&file.anchor_originals);
        let root = roots.find(|(anchor, _)| ptr::eq(*anchor, path.anchor()));
        let ders = (path.intermediate_certificates()).map(|copy| originals.of(&copy.der()));
        let ders = ders.chain([root.map(|(_, der)| &der[..])]);
        let issuers = ders.map(|der| parse(der.ok_or(CertificateError::UnknownIssuer)?));
        let issuers: Vec<_> = issuers.collect::<Result<_>>()?;
        for (depth, issuer) in issuers.iter().enumerate() {
            // INVARIANT trust-1
            let below = &issuers[..depth];
            issuer.check_issuer(below, self.purpose)?;
            let uris = below.iter().flat_map(|ca| &ca.uris);
            for name in uris.chain(&self.profile.uris) {
                uri::check(issuer, name)?;
            }
        }
        Ok(issuers.iter().map(|issuer| issuer.key.to_vec()).collect())
    }

    const fn usage(&self) -> KeyUsage {
        match self.purpose {
            Purpose::Server => KeyUsage::server_auth(),
            Purpose::Client => KeyUsage::client_auth(),
        }
    }

    /// Checks the validity and the purpose of a certificate that is itself trusted. It may be a CA's.
    fn check_without_issuer(&self) -> Result<()> {
        use webpki::Error::{CaUsedAsEndEntity, UnknownIssuer};
        // `webpki` reports these two errors only after it has checked the validity.
        let checked =
            (self.parsed).verify_for_usage(&[], &[], &[], self.now, self.usage(), None, None);
        match checked.err() {
            Some(UnknownIssuer | CaUsedAsEndEntity) if self.profile.allows(self.purpose) => Ok(()),
            Some(CaUsedAsEndEntity) => Err(CertificateError::InvalidPurpose),
            error => Err(error.map_or(CertificateError::UnknownIssuer, convert)),
        }
    }
}

impl fmt::Debug for Roots {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Roots({} certificates)", self.certificates.len())
    }
}

fn parse(der: &[u8]) -> Result<Profile<'_>> {
    Profile::parse(der).ok_or(CertificateError::BadEncoding)
}

/// Merges the issuers of several paths, in the order of their distance from the leaf.
fn nearest_first<'a>(paths: impl Iterator<Item = &'a Vec<Vec<u8>>>) -> Vec<Vec<u8>> {
    let mut ranked = Vec::from_iter(paths.flat_map(|keys| keys.iter().enumerate()));
    ranked.sort_unstable();
    let mut merged = Vec::new();
    for (_, key) in ranked {
        if !merged.contains(key) {
            merged.push(key.clone());
        }
    }
    merged
}
