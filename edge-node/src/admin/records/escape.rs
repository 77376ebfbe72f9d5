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

/// Appends bytes, with `prefix` before each one of these classes.
pub fn put_prefixed(out: &mut Vec<u8>, bytes: &[u8], prefix: u8, classes: u8) {
    let mut end = out.len();
    out.resize(end + 2 * bytes.len(), prefix);
    let buffer = &mut out[..];
    // Has no branch, because JSON payloads have a quote every few bytes.
    let gap = |byte| usize::from(class(byte) & classes != 0);
    let (chunks, rest) = bytes.as_chunks();
    for &[a, b, c, d] in chunks {
        let window = &mut buffer[end..end + 8];
        let first = gap(a);
        let second = first + 1 + gap(b);
        let third = second + 1 + gap(c);
        let fourth = third + 1 + gap(d);
        (window[first], window[second], window[third], window[fourth]) = (a, b, c, d);
        end += fourth + 1;
    }
    for &byte in rest {
        end += gap(byte);
        buffer[end] = byte;
        end += 1;
    }
    out.truncate(end);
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
            let mut out = b"<".to_vec();
            put_prefixed(&mut out, text.as_bytes(), b'\\', QUOTE);
            assert_eq!(out, format!("<{}", text.replace('"', "\\\"")).into_bytes());
            assert_eq!(classes(text.as_bytes()), if quotes == 0 { 0 } else { QUOTE });
        }
    }
}
