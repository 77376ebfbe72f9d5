//! The four compression codecs of Kafka record batches, each with a limit on its output size.
//!
//! A hostile batch of a few bytes may claim or expand to gigabytes, so nothing is allocated by a
//! claimed size and every decoder stops at the caller's limit. Records sections are small (a batch
//! has at most 4 MiB), so whole buffers are simpler than streams and cost no more.
//!
//! The output and the decoder's buffers are reserved before they are allocated. Output that
//! outgrows its reservation is only counted, so that the next attempt can reserve its exact size.

use std::fmt;
use std::io::{self, Read, Write};

use flate2::read::MultiGzDecoder;
use flate2::write::GzEncoder;
use lz4_flex::frame::{BlockSize, FrameDecoder, FrameEncoder, FrameInfo};
use weir_net::budget::{Budget, Pool, Reservation};
use weir_protocol::batch::Codec;
use zstd::zstd_safe::{self, DCtx, DParameter, InBuffer, OutBuffer};

/// The default limit for a decompressed records section, in bytes. Text compresses tenfold and few
/// batches come near their 4 MiB, so legitimate ones stay below it.
pub const SECTION_BYTES_MAX: usize = 32 << 20;

/// The zstd level for produced batches and the uplink, which is the default of the library and of
/// Kafka. Higher levels need search strategies that `cross/lib` omits.
const ZSTD_LEVEL: i32 = 3;

/// The largest zstd window that is decoded: 8 MiB, which RFC 8878 recommends that decoders support.
/// The frame's header determines the allocation, and the library's own limit is 128 MiB.
const ZSTD_WINDOW_LOG_MAX: u32 = 23;

/// `ZSTD_error_memory_allocation`, as the library's functions return it.
const ZSTD_NO_MEMORY: usize = 64usize.wrapping_neg();

/// The memory of each decoder besides its window or blocks.
const ZSTD_DECODER_BYTES: usize = 512 << 10;
const GZIP_DECODER_BYTES: usize = 96 << 10;
const LZ4_DECODER_BYTES: usize = 64 << 10;

/// The magic number of LZ4's legacy frames, which have blocks of 8 MiB.
const LZ4_LEGACY_MAGIC: &[u8] = b"\x02\x21\x4c\x18";

/// Output of unknown size doubles up to this. Larger output is counted first and decoded again,
/// which wastes no memory, and allocates nothing for a batch that exceeds the limit.
const DOUBLING_BYTES_MAX: usize = 2 << 20;

/// The header that xerial-snappy writes before its blocks. librdkafka and Java clients expect it.
const XERIAL_HEADER: &[u8] = b"\x82SNAPPY\0\0\0\0\x01\0\0\0\x01";
const XERIAL_MAGIC_BYTES: usize = 8;
const XERIAL_BLOCK_BYTES: usize = 32 << 10;

/// Snappy expands 3 bytes to at most 64, so a block that claims a higher ratio is corrupt.
const SNAPPY_RATIO_MAX: usize = 22;

/// An error from decompressing a records section.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DecompressError {
    /// The output exceeds the limit.
    TooLarge { bytes_max: usize },
    /// The input is not valid for the codec.
    Corrupt(Codec),
    /// The budget or the allocator had no room. The input may be valid, so try again later.
    NoMemory,
}

impl fmt::Display for DecompressError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            DecompressError::TooLarge { bytes_max } => {
                write!(f, "the batch decompresses to more than {bytes_max} bytes")
            }
            DecompressError::Corrupt(codec) => {
                let name = ["uncompressed", "gzip", "snappy", "lz4", "zstd"][*codec as usize];
                write!(f, "the batch is not valid {name} data")
            }
            DecompressError::NoMemory => {
                write!(f, "the gateway is short of memory to decompress the batch")
            }
        }
    }
}

impl std::error::Error for DecompressError {}

/// Decompresses a records section outside the budget. Fails if the result exceeds `bytes_max`.
pub fn decompress(
    codec: Codec,
    section: &[u8],
    bytes_max: usize,
) -> Result<Vec<u8>, DecompressError> {
    Decompression::new(codec, section, bytes_max).run(&mut Budget::unlimited().empty(Pool::Section))
}

/// The decompression of one section, which may take several attempts.
pub(crate) struct Decompression<'a> {
    codec: Codec,
    input: &'a [u8],
    bytes_max: usize,
    /// The size of the output, once it is known.
    size: Option<usize>,
}

impl<'a> Decompression<'a> {
    pub fn new(codec: Codec, input: &'a [u8], bytes_max: usize) -> Decompression<'a> {
        Decompression { codec, input, bytes_max, size: None }
    }

    /// The memory with which the next attempt gets further than the last.
    pub fn needed_bytes(&self) -> usize {
        self.decoder_bytes() + self.size.unwrap_or(0)
    }

    /// Decompresses, growing the reservation as needed. On success, it has the output's size.
    pub fn run(&mut self, reservation: &mut Reservation) -> Result<Vec<u8>, DecompressError> {
        let mut out =
            Output { bytes: Vec::new(), reservation, decoder_bytes: self.decoder_bytes() };
        if !out.grow_to(self.size.unwrap_or(0)) {
            return Err(DecompressError::NoMemory);
        }
        let (codec, input) = (self.codec, self.input);
        let is_complete = match codec {
            Codec::None => self.read(&mut &*input, &mut out)?,
            Codec::Gzip => self.read(&mut MultiGzDecoder::new(input), &mut out)?,
            Codec::Snappy => self.snappy(&mut out)?,
            Codec::Lz4 => self.read(&mut FrameDecoder::new(input), &mut out)?,
            Codec::Zstd => self.read(&mut ZstdDecoder::new(input)?, &mut out)?,
        };
        if !is_complete {
            drop(out);
            return self.run(reservation);
        }
        out.bytes.shrink_to_fit();
        out.reservation.shrink_to(out.bytes.capacity());
        Ok(out.bytes)
    }

    /// Returns false if the output did not fit, and only its size was found.
    fn read(&mut self, decoder: &mut dyn Read, out: &mut Output) -> Result<bool, DecompressError> {
        let (codec, bytes_max) = (self.codec, self.bytes_max);
        let failed = |error: io::Error| match error.kind() {
            io::ErrorKind::OutOfMemory => DecompressError::NoMemory,
            _ => DecompressError::Corrupt(codec),
        };
        let mut decoder = decoder.take((bytes_max as u64).saturating_add(1));
        let (mut len, mut next) = (0, (self.input.len() * 4).clamp(1 << 10, DOUBLING_BYTES_MAX));
        let rest = loop {
            if len == out.bytes.len() {
                if self.size.is_some() || next > DOUBLING_BYTES_MAX || !out.grow_to(next) {
                    break io::copy(&mut decoder, &mut io::sink()).map_err(failed)? as usize;
                }
                next *= 2;
            }
            match decoder.read(&mut out.bytes[len..]).map_err(failed)? {
                0 => break 0,
                read => len += read,
            }
        };
        if len + rest > bytes_max {
            return Err(DecompressError::TooLarge { bytes_max });
        }
        self.size = Some(len + rest);
        out.bytes.truncate(len);
        Ok(rest == 0)
    }

    /// Like [`Self::read`]. Each block states its size, which is checked before it is believed.
    fn snappy(&mut self, out: &mut Output) -> Result<bool, DecompressError> {
        let corrupt = DecompressError::Corrupt(Codec::Snappy);
        let mut len = 0usize;
        for block in snappy_input(self.input) {
            let block = block.ok_or(corrupt)?;
            let claimed = snap::raw::decompress_len(block).map_err(|_| corrupt)?;
            if claimed > block.len().saturating_mul(SNAPPY_RATIO_MAX) {
                return Err(corrupt);
            }
            if claimed > self.bytes_max - len {
                return Err(DecompressError::TooLarge { bytes_max: self.bytes_max });
            }
            if self.size.is_some() {
                let target = &mut out.bytes[len..len + claimed];
                snap::raw::Decoder::new().decompress(block, target).map_err(|_| corrupt)?;
            }
            len += claimed;
        }
        Ok(self.size.replace(len).is_some())
    }

    /// The memory that the decoder allocates, which the frames' headers determine.
    fn decoder_bytes(&self) -> usize {
        match self.codec {
            Codec::None | Codec::Snappy => 0,
            Codec::Gzip => GZIP_DECODER_BYTES,
            Codec::Lz4 if self.input.starts_with(LZ4_LEGACY_MAGIC) => 16 << 20,
            Codec::Lz4 => {
                let size_id = self.input.get(5).map_or(0, |descriptor| descriptor >> 4 & 7);
                LZ4_DECODER_BYTES + 3 * (256 << (2 * size_id))
            }
            Codec::Zstd => ZSTD_DECODER_BYTES + zstd_window_bytes(self.input),
        }
    }
}

/// The output buffer, which grows only after its reservation has.
struct Output<'a> {
    bytes: Vec<u8>,
    reservation: &'a mut Reservation,
    decoder_bytes: usize,
}

impl Output<'_> {
    fn grow_to(&mut self, len: usize) -> bool {
        let missing = (self.decoder_bytes + len).saturating_sub(self.reservation.bytes());
        let has_room = self.reservation.try_grow(missing).is_ok()
            && self.bytes.try_reserve_exact(len - self.bytes.len()).is_ok();
        if has_room {
            self.bytes.resize(len, 0);
        }
        has_room
    }
}

/// Reads zstd frames. Unlike the library's reader, it tells a failed allocation from bad input.
struct ZstdDecoder<'a> {
    context: DCtx<'static>,
    input: InBuffer<'a>,
    is_between_frames: bool,
}

impl<'a> ZstdDecoder<'a> {
    fn new(input: &'a [u8]) -> Result<ZstdDecoder<'a>, DecompressError> {
        let mut context = DCtx::try_create().ok_or(DecompressError::NoMemory)?;
        let window = DParameter::WindowLogMax(ZSTD_WINDOW_LOG_MAX);
        context.set_parameter(window).expect("the window size is valid");
        Ok(ZstdDecoder { context, input: InBuffer::around(input), is_between_frames: false })
    }
}

impl Read for ZstdDecoder<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let mut output = OutBuffer::around(buffer);
        while output.pos() == 0 {
            let is_drained = self.input.pos() == self.input.src.len();
            if is_drained && self.is_between_frames {
                break;
            }
            match self.context.decompress_stream(&mut output, &mut self.input) {
                Ok(1..) if is_drained && output.pos() == 0 => {
                    return Err(io::ErrorKind::UnexpectedEof.into());
                }
                Ok(hint) => self.is_between_frames = hint == 0,
                Err(ZSTD_NO_MEMORY) => return Err(io::ErrorKind::OutOfMemory.into()),
                Err(_) => return Err(io::ErrorKind::InvalidData.into()),
            }
        }
        Ok(output.pos())
    }
}

/// The largest window that any of the frames needs (RFC 8878, section 3.1.1.1).
fn zstd_window_bytes(mut frames: &[u8]) -> usize {
    let mut largest = 0;
    while let [_, _, _, _, flags, window, ..] = *frames {
        let is_single_segment = flags & 0x20 != 0;
        let base = 1u64 << (10 + (window >> 3));
        let window =
            if is_single_segment { u64::MAX } else { base + base / 8 * u64::from(window & 7) };
        let content = zstd_safe::get_frame_content_size(frames).ok().flatten();
        largest = window.min(content.unwrap_or(u64::MAX)).max(largest);
        let len = zstd_safe::find_frame_compressed_size(frames).ok();
        frames = len.and_then(|len| frames.get(len..)).unwrap_or_default();
    }
    largest.min(1 << ZSTD_WINDOW_LOG_MAX) as usize
}

/// Returns the blocks of xerial's framing if its magic is present, or else one raw block
/// (librdkafka, Go clients). `None` is a block that is cut off.
fn snappy_input(section: &[u8]) -> impl Iterator<Item = Option<&[u8]>> {
    let is_framed = section.starts_with(&XERIAL_HEADER[..XERIAL_MAGIC_BYTES]);
    let mut rest = if is_framed { section.get(XERIAL_HEADER.len()..) } else { Some(&[][..]) };
    let framed = std::iter::from_fn(move || {
        if rest.is_some_and(<[u8]>::is_empty) {
            return None;
        }
        let split = rest.and_then(<[u8]>::split_first_chunk);
        let split =
            split.and_then(|(len, it)| it.split_at_checked(u32::from_be_bytes(*len) as usize));
        rest = Some(split.map_or(&[][..], |(_, after)| after));
        Some(split.map(|(block, _)| block))
    });
    (!is_framed).then_some(Some(section)).into_iter().chain(framed)
}

/// Compresses a records section for a batch with `codec` in its attributes.
pub fn compress(codec: Codec, section: &[u8]) -> io::Result<Vec<u8>> {
    match codec {
        Codec::None => Ok(section.to_vec()),
        Codec::Gzip => {
            let mut encoder = GzEncoder::new(Vec::new(), flate2::Compression::default());
            encoder.write_all(section)?;
            encoder.finish()
        }
        Codec::Snappy => snappy_blocks(section),
        Codec::Lz4 => {
            // Java reads independent blocks only, which is what the encoder writes by default.
            let frame = FrameInfo::new().block_size(BlockSize::Max64KB);
            let mut encoder = FrameEncoder::with_frame_info(frame, Vec::new());
            encoder.write_all(section)?;
            Ok(encoder.finish()?)
        }
        Codec::Zstd => zstd::bulk::compress(section, ZSTD_LEVEL),
    }
}

/// Like [`compress`], for records that are sent once over a link that may be metered.
///
/// Readings with origin headers get a quarter smaller from zstd's optimal parser, at a fiftieth of
/// the speed. With these small tables it needs 1.4 MiB, where levels 16 to 19 need 9 for no gain.
pub fn compress_tightly(codec: Codec, section: &[u8]) -> io::Result<Vec<u8>> {
    use zstd::zstd_safe::{CParameter, Strategy};
    if codec != Codec::Zstd {
        return compress(codec, section);
    }
    let mut compressor = zstd::bulk::Compressor::new(ZSTD_LEVEL)?;
    for parameter in [
        CParameter::Strategy(Strategy::ZSTD_btopt),
        CParameter::HashLog(16),
        CParameter::ChainLog(17),
        CParameter::SearchLog(2),
        CParameter::MinMatch(4),
        CParameter::TargetLength(256),
    ] {
        compressor.set_parameter(parameter)?;
    }
    compressor.compress(section)
}

fn snappy_blocks(section: &[u8]) -> io::Result<Vec<u8>> {
    let mut out = XERIAL_HEADER.to_vec();
    let mut encoder = snap::raw::Encoder::new();
    for chunk in section.chunks(XERIAL_BLOCK_BYTES) {
        let block = encoder.compress_vec(chunk).map_err(io::Error::other)?;
        out.extend_from_slice(&(block.len() as u32).to_be_bytes());
        out.extend_from_slice(&block);
    }
    Ok(out)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    const CODECS: [Codec; 5] = [Codec::None, Codec::Gzip, Codec::Snappy, Codec::Lz4, Codec::Zstd];

    fn text(len: usize) -> Vec<u8> {
        (0..len).map(|i| b"temperature=21.5;"[i % 17] ^ (i / 4096) as u8).collect()
    }

    #[test]
    fn every_codec_round_trips() {
        for codec in CODECS {
            for len in [0, 1, 17, 40_000, 300_000] {
                let section = text(len);
                let packed = compress(codec, &section).unwrap();
                assert_eq!(decompress(codec, &packed, len).unwrap(), section, "{codec:?} {len}");
            }
        }
    }

    #[test]
    fn a_section_that_expands_beyond_the_limit_is_rejected() {
        for codec in CODECS {
            let packed = compress(codec, &vec![0; 4 << 20]).unwrap();
            let refused = Err(DecompressError::TooLarge { bytes_max: 1 << 20 });
            assert_eq!(decompress(codec, &packed, 1 << 20), refused, "{codec:?}");
        }
    }

    #[test]
    fn a_shortage_is_not_corruption_and_the_size_that_it_reports_suffices() {
        let section = text(5 << 20);
        for codec in CODECS {
            let budget = Budget::new(weir_protocol::limits::Memory::SMALLEST, None);
            let other = budget.try_reserve(Pool::Section, 20 << 20).unwrap();
            let packed = compress(codec, &section).unwrap();
            let mut job = Decompression::new(codec, &packed, SECTION_BYTES_MAX);
            let refused = job.run(&mut budget.empty(Pool::Section));
            assert_eq!(refused, Err(DecompressError::NoMemory), "{codec:?}");
            drop(other);
            assert!(job.needed_bytes() >= section.len(), "{codec:?}");
            let mut reservation = budget.try_reserve(Pool::Section, job.needed_bytes()).unwrap();
            assert!(job.run(&mut reservation).unwrap() == section, "{codec:?}");
            assert_eq!(budget.usage().unwrap().used_bytes, section.len(), "{codec:?}");
        }
    }

    #[test]
    fn zstd_reads_every_frame_and_rejects_one_that_is_cut_off() {
        let frames = [b"one ", b"two."].map(|it| compress(Codec::Zstd, it).unwrap()).concat();
        assert_eq!(decompress(Codec::Zstd, &frames, 8).unwrap(), b"one two.");
        let cut = decompress(Codec::Zstd, &frames[..frames.len() - 1], 8);
        assert_eq!(cut, Err(DecompressError::Corrupt(Codec::Zstd)));
    }

    #[test]
    fn prefixes_and_bit_flips_never_panic() {
        for codec in CODECS {
            let packed = compress(codec, &text(5_000)).unwrap();
            for cut in 0..packed.len() {
                let _ = decompress(codec, &packed[..cut], 1 << 16);
            }
            for bit in 0..packed.len() * 8 {
                let mut flipped = packed.clone();
                flipped[bit / 8] ^= 1 << (bit % 8);
                let _ = decompress(codec, &flipped, 1 << 16);
            }
        }
    }

    #[test]
    fn a_raw_snappy_block_is_read_and_its_claimed_size_is_not_believed() {
        let section = text(1_000);
        let raw = snap::raw::Encoder::new().compress_vec(&section).unwrap();
        assert_eq!(decompress(Codec::Snappy, &raw, 1_000).unwrap(), section);
        let claims_a_gigabyte = [0xff, 0xff, 0xff, 0xff, 0x03, 0x00];
        assert_eq!(
            decompress(Codec::Snappy, &claims_a_gigabyte, usize::MAX),
            Err(DecompressError::Corrupt(Codec::Snappy))
        );
    }
}
