//! The streams of a pack. Each is stored as a varlong of its size, and unless that is 0, a varlong
//! of its stored size and the stored bytes. It is compressed if the two sizes differ. All integers
//! in the streams are varlongs.
//!
//! | stream | has |
//! |---|---|
//! | 0 batches | for each batch: see `encode` |
//! | 1 series | for each record: 0 for the series that followed last time, else its number plus 1 |
//! | 2 times | for each record: its timestamp minus the prediction |
//! | 3 labels, 4 values | for each record: the form of its key and headers; of its value |
//! | 5 text | new templates |
//! | 6 bytes | fields that are not text, and batches that are kept as they are |
//! | 7 formats | for each number: 0, or a new format |
//! | 8 to 11 | the numbers in keys and headers, by their position modulo 4 |
//! | 12 to 27 | the numbers in values, by their position modulo 16 |

use super::{Compressor, Effort, PLAIN_BYTES_MAX};
use crate::api::CodecError;
use alloc::borrow::Cow;
use alloc::vec::Vec;
use weir_protocol::bytes::{Malformed, SliceReader, put_varlong};

pub const BATCHES: usize = 0;
pub const SERIES: usize = 1;
pub const TIMES: usize = 2;
pub const TEXT: usize = 5;
pub const BYTES: usize = 6;
pub const FORMATS: usize = 7;
pub const COUNT: usize = 28;

pub const LABELS: Place =
    Place { forms: 3, numbers: 8, columns: 4, may_be_binary: false, has_numbers: true };
pub const KEYS: Place = Place { may_be_binary: true, ..LABELS };
pub const VALUES: Place = Place { forms: 4, numbers: 12, columns: 16, ..KEYS };
/// The decoder reads these as [`VALUES`].
pub const LITERALS: Place = Place { may_be_binary: false, has_numbers: false, ..VALUES };

/// The limit on the streams of a pack together. Batches whose streams exceed it are not packed.
const TOTAL_BYTES_MAX: usize = 2 * PLAIN_BYTES_MAX;

/// A shorter stream would not pay for the header of its compression.
const COMPRESSED_BYTES_MIN: usize = 24;

pub type Writers = [Vec<u8>; COUNT];
pub type Readers<'a> = [SliceReader<'a>; COUNT];

/// The streams of one kind of field.
#[derive(Clone, Copy, Debug)]
pub struct Place {
    pub forms: usize,
    numbers: usize,
    columns: usize,
    /// Headers are always treated as text, although they have lengths between their texts.
    pub may_be_binary: bool,
    /// Whether the encoder takes the numbers out of a text, or leaves them in its template.
    pub has_numbers: bool,
}

impl Place {
    /// The stream of a field's number at this position. The column counts are powers of two.
    #[inline(always)]
    pub fn column(self, position: usize) -> usize {
        self.numbers + (position & (self.columns - 1))
    }
}

/// The numbers of values that a reader does not need. They are passed together, without being
/// decoded, once it needs a later number.
#[derive(Debug, Default)]
pub struct Skipped {
    numbers: usize,
    /// A value has a number in every column so many times, and then one in the first few.
    rounds: usize,
    by_rest: [usize; VALUES.columns],
}

impl Skipped {
    /// Skips the numbers of one field. Those of keys and headers, which are rare, do not wait.
    #[inline(always)]
    pub fn add(
        &mut self,
        numbers: usize,
        place: Place,
        input: &mut Readers<'_>,
    ) -> Result<(), Malformed> {
        if place.forms != VALUES.forms {
            skip_varlongs(&mut input[FORMATS], numbers)?;
            return (0..numbers).try_for_each(|at| skip_varlongs(&mut input[place.column(at)], 1));
        }
        self.numbers += numbers;
        self.rounds += numbers / VALUES.columns;
        self.by_rest[numbers % VALUES.columns] += 1;
        Ok(())
    }

    #[inline]
    pub fn pass(&mut self, input: &mut Readers<'_>) -> Result<(), Malformed> {
        if self.numbers == 0 {
            return Ok(());
        }
        let Skipped { numbers, rounds: mut count, by_rest } = core::mem::take(self);
        for (position, values) in by_rest.into_iter().enumerate().rev() {
            skip_varlongs(&mut input[VALUES.column(position)], count)?;
            count += values;
        }
        skip_varlongs(&mut input[FORMATS], numbers)
    }
}

fn skip_varlongs(input: &mut SliceReader<'_>, mut count: usize) -> Result<(), Malformed> {
    // Each has at least one byte, and each byte with the high bit is followed by one more.
    while count > 0 {
        let (words, rest) = input.slice(count)?.as_chunks::<8>();
        let high_bits = |word: &[u8; 8]| u64::from_le_bytes(*word) & 0x8080_8080_8080_8080;
        let words = words.iter().map(high_bits).filter(|bits| *bits != 0);
        count = words.map(|bits| bits.count_ones() as usize).sum::<usize>()
            + rest.iter().filter(|byte| **byte >= 0x80).count();
    }
    Ok(())
}

/// Returns a stream as it is stored.
pub fn compress(
    plain: &[u8],
    effort: Effort,
    compressor: &mut dyn Compressor,
) -> Result<Vec<u8>, CodecError> {
    let mut out = Vec::new();
    put_varlong(&mut out, plain.len() as i64);
    if !plain.is_empty() {
        let is_long = plain.len() >= COMPRESSED_BYTES_MIN;
        let compressed = is_long.then(|| compressor.compress(plain, effort, usize::MAX));
        let compressed = compressed.transpose()?.flatten().filter(|it| it.len() < plain.len());
        put_bytes(&mut out, compressed.as_deref().unwrap_or(plain));
    }
    Ok(out)
}

pub fn decompress<'a>(
    stored: &'a [u8],
    compressor: &mut dyn Compressor,
) -> Result<Vec<Cow<'a, [u8]>>, CodecError> {
    let (mut input, mut left) = (SliceReader::new(stored), TOTAL_BYTES_MAX);
    let mut next = |_| {
        let len = count(&mut input)?;
        left = left.checked_sub(len).ok_or(Malformed)?;
        let stored = if len == 0 { &[] } else { bytes(&mut input)? };
        match stored.len() == len {
            true => Ok(Cow::Borrowed(stored)),
            false => compressor.decompress(stored, len).map(Cow::Owned),
        }
    };
    (0..COUNT).map(&mut next).collect()
}

pub fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    put_varlong(out, bytes.len() as i64);
    out.extend_from_slice(bytes);
}

#[inline]
pub fn bytes<'a>(input: &mut SliceReader<'a>) -> Result<&'a [u8], Malformed> {
    input.nullable_bytes()?.ok_or(Malformed)
}

#[inline(always)]
pub fn count(input: &mut SliceReader<'_>) -> Result<usize, Malformed> {
    usize::try_from(input.varlong()?).map_err(|_| Malformed)
}
