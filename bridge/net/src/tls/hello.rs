//! Reads what rustls does not expose from a ClientHello: the record size that the client asks for,
//! and whether it can only be served with an RSA certificate.
//!
//! Only the first record is read. rustls parses the same bytes again, and rejects malformed ones.

const HANDSHAKE: u8 = 22;
const CLIENT_HELLO: u8 = 1;
const HEADER_BYTES: usize = 5;
const PAYLOAD_BYTES_MAX: usize = 16 << 10;
pub(super) const RECORD_BYTES_MAX: usize = HEADER_BYTES + PAYLOAD_BYTES_MAX;

/// RFC 6066, section 4.
const MAX_FRAGMENT_LENGTH: usize = 1;
const SIGNATURE_ALGORITHMS: usize = 13;
/// RFC 8449.
const RECORD_SIZE_LIMIT: usize = 28;
const RECORD_SIZE_LIMIT_MIN: usize = 64;

const ECDSA_P256_SHA256: u16 = 0x0403;
const TLS13_SUITES: [u16; 3] = [0x1301, 0x1302, 0x1303];
const ECDSA_SUITES: [u16; 3] = [0xc02b, 0xc02c, 0xcca9];
const RSA_SUITES: [u16; 3] = [0xc02f, 0xc030, 0xcca8];

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Hello {
    /// The most plaintext that the client accepts in a record, if less than the protocol's maximum.
    pub payload_bytes_max: Option<usize>,
    pub offers_tls13: bool,
    pub needs_rsa: bool,
}

impl Hello {
    /// Returns `None` until the first record is complete. Anything but a ClientHello gives the
    /// default.
    pub fn read(bytes: &[u8]) -> Option<Hello> {
        let mut reader = Reader(bytes);
        if reader.take(1)? != [HANDSHAKE] {
            return Some(Hello::default());
        }
        let (_version, len) = (reader.take(2)?, reader.number(2)?);
        if len > PAYLOAD_BYTES_MAX {
            return Some(Hello::default());
        }
        Some(Hello::parse(Reader(reader.take(len)?)).unwrap_or_default())
    }

    /// RFC 8446, section 4.1.2.
    fn parse(mut reader: Reader<'_>) -> Option<Hello> {
        (reader.take(1)? == [CLIENT_HELLO]).then_some(())?;
        let (_length, _version, _random) = (reader.take(3)?, reader.take(2)?, reader.take(32)?);
        let (_session, suites) = (reader.vector(1)?, reader.vector(2)?);
        let _compression = reader.vector(1)?;
        let mut extensions = Reader(reader.vector(2)?);
        let (mut payload_bytes_max, mut verifies_ecdsa) = (PAYLOAD_BYTES_MAX, false);
        while !extensions.0.is_empty() {
            let (kind, mut value) = (extensions.number(2)?, Reader(extensions.vector(2)?));
            let limit = match kind {
                MAX_FRAGMENT_LENGTH => {
                    value.number(1).filter(|code| (1..=4).contains(code)).map(|code| 256 << code)
                }
                // In TLS 1.3 the limit includes a byte for the content type.
                RECORD_SIZE_LIMIT => value
                    .number(2)
                    .filter(|limit| (RECORD_SIZE_LIMIT_MIN..PAYLOAD_BYTES_MAX).contains(limit))
                    .map(|limit| limit - 1),
                SIGNATURE_ALGORITHMS => {
                    verifies_ecdsa = lists_any(value.vector(2)?, &[ECDSA_P256_SHA256]);
                    None
                }
                _ => None,
            };
            payload_bytes_max = payload_bytes_max.min(limit.unwrap_or(PAYLOAD_BYTES_MAX));
        }
        let offers_tls13 = lists_any(suites, &TLS13_SUITES);
        let accepts_ecdsa = verifies_ecdsa && (offers_tls13 || lists_any(suites, &ECDSA_SUITES));
        Some(Hello {
            payload_bytes_max: Some(payload_bytes_max).filter(|max| *max < PAYLOAD_BYTES_MAX),
            offers_tls13,
            needs_rsa: !accepts_ecdsa && (offers_tls13 || lists_any(suites, &RSA_SUITES)),
        })
    }

    /// The value for rustls's `max_fragment_size`, if the handshake must be split as well.
    ///
    /// A TLS 1.2 handshake is not split. BearSSL reads unencrypted records of any length, and Mbed
    /// TLS 2.28 cannot reassemble a handshake message from several records.
    pub fn max_fragment_size(&self) -> Option<usize> {
        self.payload_bytes_max.filter(|_| self.offers_tls13).map(|max| max + HEADER_BYTES)
    }
}

fn lists_any(list: &[u8], wanted: &[u16]) -> bool {
    list.as_chunks().0.iter().any(|code| wanted.contains(&u16::from_be_bytes(*code)))
}

struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    fn take(&mut self, len: usize) -> Option<&'a [u8]> {
        self.0.split_off(..len)
    }

    fn number(&mut self, len: usize) -> Option<usize> {
        Some(self.take(len)?.iter().fold(0, |number, byte| number << 8 | usize::from(*byte)))
    }

    /// Reads bytes that are preceded by their length.
    fn vector(&mut self, length_bytes: usize) -> Option<&'a [u8]> {
        let len = self.number(length_bytes)?;
        self.take(len)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(suites: &[u8], extensions: &[u8]) -> Vec<u8> {
        let sized = |bytes: &[u8]| [&(bytes.len() as u16).to_be_bytes(), bytes].concat();
        let body = [&[3; 34][..], &[0], &sized(suites), &[1, 0], &sized(extensions)].concat();
        let message = [&[CLIENT_HELLO, 0][..], &sized(&body)].concat();
        [&[HANDSHAKE, 3, 1][..], &sized(&message)].concat()
    }

    #[test]
    fn the_requested_record_size_and_the_need_for_rsa_are_found() {
        let (rsa, both, tls13) = (&[0xc0, 0x2f][..], &[0xc0, 0x2f, 0xc0, 0x2b][..], &[0x13, 1][..]);
        for (suites, extension, payload_bytes_max, needs_rsa) in [
            (rsa, &[0, 1, 0, 1, 2][..], Some(1024), true),
            (both, &[0, 1, 0, 1, 200], None, false),
            (tls13, &[0, 28, 0, 2, 2, 1], Some(512), false),
            (tls13, &[0, 28, 0, 2, 0x40, 1], None, false),
            (tls13, &[0, 28, 0, 2, 0, 0], None, false),
        ] {
            let bytes = record(suites, &[&[0, 13, 0, 4, 0, 2, 4, 3], extension].concat());
            let expected = Hello { payload_bytes_max, offers_tls13: suites == tls13, needs_rsa };
            assert_eq!(Hello::read(&bytes), Some(expected));
            for at in 0..bytes.len() {
                assert_eq!(Hello::read(&bytes[..at]), None);
                let mut damaged = bytes.clone();
                damaged[at] ^= 0x81;
                Hello::read(&damaged);
            }
        }
        assert_eq!(Hello::read(b"G"), Some(Hello::default()));
    }
}
