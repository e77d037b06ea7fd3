//! Splits and joins DER sequences, to replace one field of a certificate or a key.

/// Returns the encoded fields of a sequence, or `None` if `der` is not one.
pub(super) fn fields(der: &[u8]) -> Option<Vec<Vec<u8>>> {
    yasna::parse_der(der, |all| all.collect_sequence_of(|one| one.read_der())).ok()
}

/// Encodes a sequence of encoded fields.
pub(super) fn sequence(fields: &[impl AsRef<[u8]>]) -> Vec<u8> {
    yasna::construct_der(|to| {
        to.write_sequence(|to| {
            for field in fields {
                to.next().write_der(field.as_ref());
            }
        });
    })
}
