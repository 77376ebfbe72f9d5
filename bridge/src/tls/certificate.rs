//! Extracts a certificate's names and public key, which are used to order chains.

use super::name::element;

const VERSION: u8 = 0xa0;

/// Each part as it stands in the certificate, with its type and length (RFC 5280, 4.1).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Certificate<'a> {
    pub issuer: &'a [u8],
    pub subject: &'a [u8],
    pub public_key: &'a [u8],
}

impl<'a> Certificate<'a> {
    pub fn read(der: &'a [u8]) -> Option<Certificate<'a>> {
        let (_, certificate, _) = element(der)?;
        let (_, mut rest, _) = element(certificate)?;
        if rest.first() == Some(&VERSION) {
            rest = element(rest)?.2;
        }
        let mut next = || {
            let (_, _, after) = element(rest)?;
            let whole = rest.get(..rest.len() - after.len())?;
            rest = after;
            Some(whole)
        };
        let (_serial, _algorithm, issuer, _validity) = (next()?, next()?, next()?, next()?);
        Some(Certificate { issuer, subject: next()?, public_key: next()? })
    }
}
