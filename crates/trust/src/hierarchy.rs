//! [`Hierarchy`]: divides a CA file into the certificates that end a path and those that continue one.
//!
//! A CA file often holds a root together with its intermediates. If such an intermediate ended a path,
//! the constraints of the root would not apply to it.
//!
//! # Invariants
//! - `trust-2`: a path does not end at a CA that another CA in the file has signed.

use rustls::pki_types::{CertificateDer, SignatureVerificationAlgorithm, TrustAnchor};

use crate::masking::mask_trusted;
use crate::profile::Profile;

/// A certificate of the CA file.
pub(crate) struct Trusted {
    pub(crate) der: CertificateDer<'static>,
    pub(crate) anchor: TrustAnchor<'static>,
}

/// The roles of the certificates of a CA file. Each list of copies matches its list of originals.
#[derive(Default)]
pub(crate) struct Hierarchy {
    pub(crate) anchors: Vec<TrustAnchor<'static>>,
    pub(crate) anchor_originals: Vec<CertificateDer<'static>>,
    /// The masked copies of the CAs that another CA has issued.
    pub(crate) intermediates: Vec<CertificateDer<'static>>,
    pub(crate) intermediate_originals: Vec<CertificateDer<'static>>,
}

impl Hierarchy {
    pub(crate) fn new(
        file: &[Trusted],
        algorithms: &[&dyn SignatureVerificationAlgorithm],
    ) -> Self {
        let as_ca = |der| Profile::parse(der).filter(|one| one.check_is_ca().is_ok());
        let cas = Vec::from_iter(file.iter().map(|one| as_ca(&one.der)));
        let subordinate = find_subordinates(&cas, algorithms);
        let mut hierarchy = Self::default();
        for ((trusted, ca), is_subordinate) in file.iter().zip(&cas).zip(subordinate) {
            // INVARIANT trust-2
            if !is_subordinate {
                hierarchy.anchors.push(trusted.anchor.clone());
                hierarchy.anchor_originals.push(trusted.der.clone());
            }
            if is_subordinate || ca.as_ref().is_some_and(|ca| !ca.is_self_issued()) {
                hierarchy.intermediates.push(mask_trusted(&trusted.der));
                hierarchy.intermediate_originals.push(trusted.der.clone());
            }
        }
        hierarchy
    }
}

/// Returns for each entry whether a chain of signatures leads from it to a CA that has no issuer in the
/// file. CAs that have only signed each other are not subordinate, because some CA must end a path.
fn find_subordinates(
    cas: &[Option<Profile<'_>>],
    algorithms: &[&dyn SignatureVerificationAlgorithm],
) -> Vec<bool> {
    let issuers_of = |ca: &Profile<'_>| {
        let all = cas.iter().enumerate();
        let all = all.filter_map(|(index, other)| Some((index, other.as_ref()?)));
        let named = all.filter(|(_, other)| other.subject == ca.issuer && other.key != ca.key);
        let mut named = Vec::from_iter(named);
        // One check spares the others if many roots have the same name.
        if !named.is_empty() && ca.is_signed_by(ca, algorithms) {
            named.clear();
        }
        named.retain(|(_, other)| ca.is_signed_by(other, algorithms));
        Vec::from_iter(named.into_iter().map(|(index, _)| index))
    };
    let issuers = (cas.iter()).map(|ca| ca.as_ref().map(issuers_of).unwrap_or_default());
    let issuers = Vec::from_iter(issuers);
    let mut subordinate = vec![false; cas.len()];
    loop {
        let reaches_top = |&issuer: &usize| subordinate[issuer] || issuers[issuer].is_empty();
        let next = Vec::from_iter(issuers.iter().map(|own| own.iter().any(reaches_top)));
        if next == subordinate {
            return subordinate;
        }
        subordinate = next;
    }
}
