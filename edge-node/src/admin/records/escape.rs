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
    bytes.iter().fold(0, |all, byte| all | CLASSES[usize::from(*byte)])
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
    for &byte in bytes {
        end += usize::from(CLASSES[usize::from(byte)] & classes != 0);
        buffer[end] = byte;
        end += 1;
    }
    out.truncate(end);
}

/// Appends a character as JSON escapes it, such as `\u001b`.
pub fn put_escape(out: &mut Vec<u8>, c: char) {
    write!(out, "\\u{:04x}", u32::from(c)).expect("a vector takes any text");
}
