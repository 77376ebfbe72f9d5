//! The escaping that CSV and JSON share. Most text is printable ASCII and takes a fast path.

use std::io::Write;

/// A comma, or a semicolon, at which spreadsheets also offer to split.
pub const SEPARATOR: u8 = 1;
pub const QUOTE: u8 = 2;
pub const BACKSLASH: u8 = 4;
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

fn class(byte: u8) -> u8 {
    CLASSES[usize::from(byte)]
}

/// Whether a terminal would act on a character, or it would reorder the text after it.
pub fn is_unprintable(c: char) -> bool {
    c.is_control() || matches!(c, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Puts a prefix before each byte of some classes.
pub struct Escaper {
    prefix: u8,
    /// The length of each byte in the output, 1 or 2.
    widths: [u8; 256],
}

pub static JSON: Escaper = Escaper::new(b'\\', QUOTE | BACKSLASH);
pub static CSV: Escaper = Escaper::new(b'"', QUOTE);

impl Escaper {
    const fn new(prefix: u8, classes: u8) -> Escaper {
        let mut widths = [1; 256];
        let mut byte = 0;
        while byte < 256 {
            widths[byte] += (CLASSES[byte] & classes != 0) as u8;
            byte += 1;
        }
        Escaper { prefix, widths }
    }

    /// Has no branch per byte, because JSON payloads have a quote every few bytes. Each piece is so
    /// short that a `u8` can index its output, which then needs no bounds checks.
    pub fn put(&self, out: &mut Vec<u8>, bytes: &[u8]) {
        for piece in bytes.chunks(124) {
            let (mut buffer, mut last) = ([self.prefix; 256], 0u8);
            let mut put = |byte: u8| {
                last = last.wrapping_add(self.widths[usize::from(byte)]);
                buffer[usize::from(last)] = byte;
            };
            let (chunks, rest) = piece.as_chunks();
            for &[a, b, c, d] in chunks {
                put(a);
                put(b);
                put(c);
                put(d);
            }
            rest.iter().copied().for_each(put);
            out.extend_from_slice(&buffer[1..=usize::from(last)]);
        }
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
    fn quotes_are_found_and_escaped_at_every_position() {
        for (len, quotes) in (0..10).flat_map(|len| (0..1 << len).map(move |it| (len, it))) {
            let text: String = (0..len).map(|at| ['a', '"'][(quotes >> at) & 1]).collect();
            for text in [text.clone(), text.repeat(125)] {
                let mut out = b"<".to_vec();
                JSON.put(&mut out, text.as_bytes());
                assert_eq!(out, format!("<{}", text.replace('"', "\\\"")).into_bytes());
            }
            assert_eq!(classes(text.as_bytes()), if quotes == 0 { 0 } else { QUOTE });
        }
    }
}
