//! The core's only source of randomness: a small generator whose seed is an argument.
//!
//! Not for secrets. It names producers, adds jitter to timeouts and drives the simulation, so a run
//! can be reproduced from its seed.

use alloc::vec::Vec;

/// SplitMix64 (Steele, Lea, Flood 2014): 64 bits of state, every seed is good.
#[derive(Clone, Debug, Default)]
pub struct Rng(u64);

impl Rng {
    pub fn new(seed: u64) -> Rng {
        Rng(seed)
    }

    pub fn next_u64(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    /// A number below `end`; 0 when `end` is 0.
    pub fn below(&mut self, end: u64) -> u64 {
        if end == 0 { 0 } else { ((self.next_u64() as u128 * end as u128) >> 64) as u64 }
    }

    /// True in `percent` of 100 cases.
    pub fn percent(&mut self, percent: u64) -> bool {
        self.below(100) < percent
    }

    /// Corrupts bytes as a hostile or broken client would: truncates, flips bits, repeats, or
    /// inserts extreme values. For tests.
    #[doc(hidden)]
    pub fn mutate(&mut self, bytes: &mut Vec<u8>) {
        for _ in 0..=self.below(3) {
            let at = self.below(bytes.len() as u64) as usize;
            let extreme = [0, 1, 0x7f, 0x80, 0xff][self.below(5) as usize];
            match self.below(7) {
                0 => bytes.truncate(at),
                1 => bytes.insert(at, self.next_u64() as u8),
                2 => bytes.extend_from_within(at..),
                3 => bytes.splice(at..at, [extreme; 4]).for_each(drop),
                4 => bytes.iter_mut().skip(at).take(4).for_each(|byte| *byte = extreme),
                _ => bytes.iter_mut().skip(at).take(1).for_each(|b| *b ^= 1 << self.below(8)),
            }
        }
    }

    /// Sixteen random bytes with the version and variant bits of a random UUID (RFC 9562, version
    /// 4).
    pub fn uuid(&mut self) -> [u8; 16] {
        let mut bytes = [0; 16];
        bytes[..8].copy_from_slice(&self.next_u64().to_be_bytes());
        bytes[8..].copy_from_slice(&self.next_u64().to_be_bytes());
        bytes[6] = bytes[6] & 0x0f | 0x40;
        bytes[8] = bytes[8] & 0x3f | 0x80;
        bytes
    }
}

/// Seeds for runs of 1,000 corrupted packets each. `SIM_FROM` and `SIM_RUNS` override the range. A
/// long test run covers 10^8 packets.
#[cfg(any(test, feature = "testing"))]
pub fn seeds() -> impl Iterator<Item = u64> {
    let number = |name| std::env::var(name).ok().and_then(|text| text.parse().ok());
    let runs = if std::env::var_os("WEIR_TESTS_LONG").is_some() { 100_000 } else { 20 };
    let from: u64 = number("SIM_FROM").unwrap_or(1);
    let seeds = from..from + number("SIM_RUNS").unwrap_or(runs);
    seeds.inspect(|seed| std::println!("SIM_FROM={seed}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_same_seed_gives_the_same_numbers_and_below_keeps_its_bound() {
        let (mut a, mut b) = (Rng::new(7), Rng::new(7));
        for _ in 0..1000 {
            let end = a.next_u64() % 1000 + 1;
            assert_eq!(b.next_u64() % 1000 + 1, end);
            let (x, y) = (a.below(end), b.below(end));
            assert!(x == y && x < end);
        }
    }
}
