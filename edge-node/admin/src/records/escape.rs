//! The escaping that CSV and JSON share. Most text is printable ASCII and takes a fast path.

use std::io::Write;

/// A comma, or a semicolon, at which spreadsheets also offer to split.
pub const SEPARATOR: u8 = 1;
pub const QUOTE: u8 = 2;
const BACKSLASH: u8 = 4;
/// A tab or a line end.
pub const SPACING: u8 = 8;
/// Any byte that is not printable ASCII.
pub const OTHER: u8 = 16;

static CLASSES: [u8; 256] = {
    let mut classes = [0; 256];
    let mut byte = 0;
    while byte < 256 {
        classes[byte] = match byte as u8 {
            b',' | b';' => SEPARATOR,
            b'"' => QUOTE,
            b'\\' => BACKSLASH,
            b'\t' | b'\r' | b'\n' => SPACING | OTHER,
            b' '..=b'~' => 0,
            _ => OTHER,
        };
        byte += 1;
    }
    classes
};

/// Returns the classes of all bytes together.
pub fn classes(bytes: &[u8]) -> u8 {
    // Unrolled by hand, as is the loop below, because release builds are optimised for size.
    let (chunks, rest) = bytes.as_chunks();
    let all =
        chunks.iter().fold(0, |all, &[a, b, c, d]| all | class(a) | class(b) | class(c) | class(d));
    rest.iter().fold(all, |all, byte| all | class(*byte))
}

/// Whether JSON needs no escapes for a short text. For a long one, [`Escaper::put`] is faster.
#[inline]
pub fn is_short_and_plain(bytes: &[u8]) -> bool {
    bytes.len() <= 32 && classes(bytes) & (QUOTE | BACKSLASH | OTHER) == 0
}

fn class(byte: u8) -> u8 {
    CLASSES[usize::from(byte)]
}

/// Puts a prefix before each byte of some classes.
pub struct Escaper {
    prefixes: [u8; 256],
    /// The length of each byte in the output, 1 or 2, plus 256 if it is not printable ASCII.
    steps: [u32; 256],
}

pub static JSON: Escaper = Escaper::new(b'\\', QUOTE | BACKSLASH);
pub static CSV: Escaper = Escaper::new(b'"', QUOTE);

impl Escaper {
    const fn new(prefix: u8, classes: u8) -> Escaper {
        let mut steps = [1; 256];
        let mut byte = 0;
        while byte < 256 {
            steps[byte] += (CLASSES[byte] & classes != 0) as u32;
            steps[byte] += 256 * (CLASSES[byte] & OTHER != 0) as u32;
            byte += 1;
        }
        Escaper { prefixes: [prefix; 256], steps }
    }

    /// Returns whether all the bytes were printable ASCII.
    ///
    /// Has no branch per byte, because JSON payloads have a quote every few bytes. Each piece is so
    /// short that a `u8` can index its output, which then needs no bounds checks.
    pub fn put(&self, out: &mut Vec<u8>, bytes: &[u8]) -> bool {
        let mut is_printable = true;
        for piece in bytes.chunks(124) {
            let (start, mut last) = (out.len(), u32::MAX);
            out.extend_from_slice(&self.prefixes);
            let buffer: &mut [u8; 256] = out.last_chunk_mut().expect("it was just appended");
            let mut put = |byte: u8| {
                last = last.wrapping_add(self.steps[usize::from(byte)]);
                buffer[usize::from(last as u8)] = byte;
            };
            let (chunks, rest) = piece.as_chunks();
            for &[a, b, c, d] in chunks {
                put(a);
                put(b);
                put(c);
                put(d);
            }
            rest.iter().copied().for_each(put);
            out.truncate(start + usize::from(last as u8) + 1);
            is_printable &= last < 256;
        }
        is_printable
    }
}

/// Appends a character as JSON escapes it, such as `\u001b`.
pub fn put_escape(out: &mut Vec<u8>, c: char) {
    write!(out, "\\u{:04x}", u32::from(c)).expect("a vector takes any text");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_byte_but_printable_ascii_is_found_at_every_position() {
        for (byte, at) in (0..=u8::MAX).flat_map(|byte| (0..251).map(move |at| (byte, at))) {
            let mut text = [b'"'; 251];
            text[at] = byte;
            let is_printable = byte == b' ' || byte.is_ascii_graphic();
            assert_eq!(is_short_and_plain(&[byte]), is_printable && !b"\"\\".contains(&byte));
            assert_eq!(JSON.put(&mut Vec::new(), &text), is_printable, "{byte} at {at}");
        }
    }

    #[test]
    fn quotes_are_found_and_escaped_at_every_position() {
        for (len, quotes) in (0..10).flat_map(|len| (0..1 << len).map(move |it| (len, it))) {
            let text: String = (0..len).map(|at| ['a', '"'][(quotes >> at) & 1]).collect();
            for text in [text.clone(), text.repeat(125)] {
                let mut out = b"<".to_vec();
                assert!(JSON.put(&mut out, text.as_bytes()));
                assert_eq!(out, format!("<{}", text.replace('"', "\\\"")).into_bytes());
            }
            assert_eq!(classes(text.as_bytes()), if quotes == 0 { 0 } else { QUOTE });
        }
    }
}
