//! CRC-32C, the checksum of record batches, the log and the peer protocol.
//!
//! The `crc32c` crate computes it everywhere except on ARM64. There its loops are compiled without
//! the CRC feature, so they call a function for every eight bytes. `crc-fast` inlines them, but
//! needs the cryptography extension, which the Raspberry Pi 3 and 4 lack.

/// Castagnoli's polynomial. As in a checksum, the highest bit represents x^0.
const POLYNOMIAL: u32 = 0x82f6_3b78;

/// x^(8 * 2^n) for each n: what appending 2^n bytes multiplies the previous checksum by.
const POWERS: [u32; 32] = {
    let (mut powers, mut n) = ([1 << 23; 32], 1);
    while n < powers.len() {
        powers[n] = multiply(powers[n - 1], powers[n - 1]);
        n += 1;
    }
    powers
};

pub fn crc32c(bytes: &[u8]) -> u32 {
    crc32c_append(0, bytes)
}

/// The checksum of the bytes that `crc` was computed from, followed by `bytes`.
pub fn crc32c_append(crc: u32, bytes: &[u8]) -> u32 {
    #[cfg(target_arch = "aarch64")]
    if let Some(crc) = arm64::append(crc, bytes) {
        return crc;
    }
    crc32c::crc32c_append(crc, bytes)
}

/// Bytes that have been appended to one checksum, and can be appended to others without being read
/// again. That works because a CRC is linear, as in zlib's `crc32_combine`. The `crc32c` crate has
/// such a function too, but it builds its matrices in every call. On an AMD EPYC, that takes as
/// long as reading 600 KiB again: 36 µs, compared with 0.3 µs here.
#[derive(Clone, Copy, Debug)]
pub struct Summed {
    before: u32,
    after: u32,
    bytes: u32,
}

impl Summed {
    /// [`Summed::append_to`] costs as much as reading 4 KiB, so it saves little below this size.
    pub const WORTHWHILE_BYTES: usize = 16 << 10;

    /// Panics if there are 4 GiB of bytes or more.
    pub fn new(crc: u32, bytes: &[u8]) -> Summed {
        let after = crc32c_append(crc, bytes);
        Summed { before: crc, after, bytes: bytes.len().try_into().expect("less than 4 GiB") }
    }

    /// These bytes and `len` more, for which [`crc32c`] returns `crc`.
    pub fn followed_by(self, crc: u32, len: usize) -> Summed {
        let bytes = len.try_into().expect("less than 4 GiB");
        let after = Summed { before: 0, after: crc, bytes }.append_to(self.after);
        Summed { before: self.before, after, bytes: self.bytes + bytes }
    }

    pub fn crc(self) -> u32 {
        self.after
    }

    pub fn bytes(self) -> usize {
        self.bytes as usize
    }

    /// Returns the same result as [`crc32c_append`] would for `crc` and these bytes.
    pub fn append_to(self, crc: u32) -> u32 {
        let powers = (0..).zip(POWERS).filter(|(n, _)| self.bytes >> n & 1 == 1);
        self.after ^ powers.fold(self.before ^ crc, |product, (_, power)| multiply(product, power))
    }
}

/// The product of two polynomials, modulo [`POLYNOMIAL`].
const fn multiply(mut a: u32, mut b: u32) -> u32 {
    let mut product = 0;
    while a != 0 {
        product ^= (a >> 31) * b;
        a <<= 1;
        b = (b >> 1) ^ ((b & 1) * POLYNOMIAL);
    }
    product
}

#[cfg(target_arch = "aarch64")]
mod arm64 {
    // Only for runtime detection of CPU features.
    extern crate std;

    use core::arch::aarch64::{__crc32cb, __crc32cd};

    /// `None` if the processor has no CRC instructions, which are optional in ARMv8.0.
    #[allow(unsafe_code)]
    pub fn append(crc: u32, bytes: &[u8]) -> Option<u32> {
        // SAFETY: the function needs nothing but the feature that has just been detected.
        std::arch::is_aarch64_feature_detected!("crc").then(|| unsafe { !update(!crc, bytes) })
    }

    #[target_feature(enable = "crc")]
    fn update(mut crc: u32, bytes: &[u8]) -> u32 {
        let (words, bytes) = bytes.as_chunks::<8>();
        let (blocks, words) = words.as_chunks::<4>();
        // Unrolled by hand, because release builds are optimised for size.
        for &[a, b, c, d] in blocks {
            crc = __crc32cd(crc, u64::from_le_bytes(a));
            crc = __crc32cd(crc, u64::from_le_bytes(b));
            crc = __crc32cd(crc, u64::from_le_bytes(c));
            crc = __crc32cd(crc, u64::from_le_bytes(d));
        }
        for &word in words {
            crc = __crc32cd(crc, u64::from_le_bytes(word));
        }
        for &byte in bytes {
            crc = __crc32cb(crc, byte);
        }
        crc
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec::Vec;

    #[test]
    fn summed_bytes_extend_any_checksum_as_if_they_were_read_again() {
        let mut rng = crate::rng::Rng::new(1);
        let bytes: Vec<u8> = (0..1 << 21).flat_map(|_| rng.next_u64().to_le_bytes()).collect();
        for bits in 0..=24 {
            for len in [1 << bits, (1 << bits) - 1, rng.below(1 << bits) as usize] {
                let (first, second) = (rng.next_u64() as u32, rng.next_u64() as u32);
                let appended = Summed::new(first, &bytes[..len]).append_to(second);
                assert_eq!(appended, crc32c_append(second, &bytes[..len]), "{len} bytes");
            }
        }
    }

    #[test]
    fn every_length_and_alignment_agrees_with_a_table() {
        let table = crc::Crc::<u32>::new(&crc::CRC_32_ISCSI);
        let bytes: Vec<u8> = (0..200u32).map(|n| (n * 151 + 7) as u8).collect();
        for start in 0..8 {
            for end in start..bytes.len() {
                let (head, tail) = bytes[..end].split_at(start);
                assert_eq!(crc32c_append(crc32c(head), tail), table.checksum(&bytes[..end]));
            }
        }
    }
}
