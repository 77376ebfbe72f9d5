//! Reads text files as common editors save them: with a byte-order mark, in UTF-16, in a code page,
//! and with LF, CRLF or CR line ends. Every file that a user writes is read through this module.
//!
//! Also replaces control characters in untrusted text, so that it cannot forge log lines or control
//! a terminal.

use std::borrow::Cow;
use std::fs::File;
use std::io::Read;
use std::ops::RangeInclusive;
use std::path::Path;

pub const UTF8_MARK: &[u8] = b"\xef\xbb\xbf";

/// Reads a text file, and returns its text with LF line ends. An error does not name the file.
pub fn read(path: &Path, bytes_max: u64) -> Result<String, String> {
    clean(&read_bytes(path, bytes_max)?)
}

/// Like [`read`], but `-` is standard input.
pub fn read_input(path: &Path, bytes_max: u64) -> Result<String, String> {
    match path == Path::new("-") {
        true => clean(&read_all(&mut std::io::stdin(), 0..=bytes_max)?),
        false => read(path, bytes_max),
    }
}

/// Reads a file without decoding it. An error does not name the file.
pub fn read_bytes(path: &Path, bytes_max: u64) -> Result<Vec<u8>, String> {
    let mut file = File::open(path).map_err(|error| error.to_string())?;
    let expected = file.metadata().map_or(0, |file| file.len());
    read_all(&mut file, expected..=bytes_max)
}

/// `length` is the range from the expected length to the greatest that is accepted.
fn read_all(input: &mut dyn Read, length: RangeInclusive<u64>) -> Result<Vec<u8>, String> {
    let bytes_max = *length.end();
    if !length.is_empty() {
        let mut bytes = Vec::with_capacity(*length.start() as usize);
        input.take(bytes_max + 1).read_to_end(&mut bytes).map_err(|error| error.to_string())?;
        if bytes.len() as u64 <= bytes_max {
            return Ok(bytes);
        }
    }
    Err(match bytes_max % (1 << 20) {
        0 => format!("it is larger than {} MiB: is it the right file?", bytes_max >> 20),
        _ => format!("it is longer than {bytes_max} bytes: is it the right file?"),
    })
}

/// Decodes the contents of a text file, and converts its line ends to LF.
pub fn clean(bytes: &[u8]) -> Result<String, String> {
    Ok(with_line_feeds(&decode_file(bytes)?))
}

/// Like [`clean`], but bytes of a code page become U+FFFD, so that a comment may contain them.
pub fn clean_lossy(bytes: &[u8]) -> Result<String, String> {
    match clean(bytes) {
        Err(_) if file_utf16(bytes).is_none() => {
            Ok(with_line_feeds(&String::from_utf8_lossy(bytes)))
        }
        result => result,
    }
}

/// Returns two lower-case hexadecimal digits for each byte.
pub fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Converts CRLF and CR to LF. Also removes a byte-order mark at the start of any line, where
/// concatenating files leaves one.
pub fn with_line_feeds(text: &str) -> String {
    let text = text.trim_start_matches('\u{feff}');
    text.replace("\r\n", "\n").replace('\r', "\n").replace("\n\u{feff}", "\n")
}

/// The cluster secret without what an editor may have added, if that changes it and it is text.
/// `secret` is the file without its final LF byte.
pub fn tidied_secret(secret: &[u8]) -> Option<Vec<u8>> {
    let lacks_half_a_unit = file_utf16(secret) == Some(Utf16::BigEndian) && secret.len() % 2 == 1;
    let text = clean(&[secret, if lacks_half_a_unit { b"\n" } else { b"" }].concat()).ok()?;
    let lines: Vec<&str> = text.trim().lines().map(str::trim).collect();
    Some(lines.join("\n").into_bytes()).filter(|tidied| tidied != secret)
}

/// Like [`decode`], and also recognizes UTF-16 without a byte-order mark.
pub fn decode_file(bytes: &[u8]) -> Result<Cow<'_, str>, String> {
    decode_as(bytes, file_utf16(bytes))
}

/// Decodes UTF-8, or UTF-16 with a byte-order mark, and keeps the line ends. A code page cannot be
/// guessed, so the error names the line and what to do.
pub fn decode(bytes: &[u8]) -> Result<Cow<'_, str>, String> {
    decode_as(bytes, utf16(bytes))
}

fn decode_as(bytes: &[u8], encoding: Option<Utf16>) -> Result<Cow<'_, str>, String> {
    let wide = |order: fn([u8; 2]) -> u16| {
        let units = bytes.chunks(2).map(|pair| pair.try_into().map_or(0xd800, order));
        let text: Result<String, _> = char::decode_utf16(units).collect();
        let text = text
            .map_err(|_| "the file starts as UTF-16 but is not valid UTF-16: save it as UTF-8")?;
        Ok(Cow::Owned(text.trim_start_matches('\u{feff}').into()))
    };
    match encoding {
        Some(Utf16::LittleEndian) => wide(u16::from_le_bytes),
        Some(Utf16::BigEndian) => wide(u16::from_be_bytes),
        None => {
            let bytes = bytes.strip_prefix(UTF8_MARK).unwrap_or(bytes);
            let text = std::str::from_utf8(bytes).map_err(|error| {
                let before = String::from_utf8_lossy(&bytes[..error.valid_up_to()]);
                let line = with_line_feeds(&before).split('\n').count();
                format!("line {line} is {NOT_UTF8}: save the file as UTF-8")
            })?;
            Ok(Cow::Borrowed(text))
        }
    }
}

/// Describes invalid UTF-8 and its most likely cause.
pub const NOT_UTF8: &str = "not UTF-8 (perhaps a Windows code page such as 1252)";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Utf16 {
    LittleEndian,
    BigEndian,
}

/// Whether bytes begin as UTF-16, as Notepad's "Unicode" and PowerShell's `>` write it.
pub fn utf16(bytes: &[u8]) -> Option<Utf16> {
    match bytes {
        [0xff, 0xfe, ..] => Some(Utf16::LittleEndian),
        [0xfe, 0xff, ..] => Some(Utf16::BigEndian),
        _ => None,
    }
}

/// Like [`utf16`], and also recognizes text that starts with four ASCII characters in UTF-16
/// without a byte-order mark, as `iconv -t UTF-16LE` writes it.
pub fn file_utf16(bytes: &[u8]) -> Option<Utf16> {
    let is_character = |byte: &u8| byte.is_ascii_graphic() || byte.is_ascii_whitespace();
    let is_text = |start: [u8; 4]| start.iter().all(is_character);
    utf16(bytes).or(match *bytes {
        [a, 0, b, 0, c, 0, d, 0, ..] if is_text([a, b, c, d]) => Some(Utf16::LittleEndian),
        [0, a, 0, b, 0, c, 0, d, ..] if is_text([a, b, c, d]) => Some(Utf16::BigEndian),
        _ => None,
    })
}

/// The substitute that [`replace_controls`] writes for a character.
#[derive(Clone, Copy, Debug)]
pub enum Replacement {
    Char(char),
    /// The character's escape sequence in Rust, such as `\n` or `\u{1b}`.
    Escape,
    Nothing,
}

impl Replacement {
    pub const SPACE: Replacement = Replacement::Char(' ');
    /// U+FFFD, the replacement character.
    pub const MARK: Replacement = Replacement::Char(char::REPLACEMENT_CHARACTER);
}

/// Replaces the characters for which `is_control` is true. The usual sets, each of which contains
/// the previous one, are [`char::is_control`], [`is_control_or_bidi`],
/// [`is_control_bidi_or_separator`] and [`is_control_or_layout`].
pub fn replace_controls(text: &str, is_control: fn(char) -> bool, with: Replacement) -> String {
    let mut replaced = String::with_capacity(text.len());
    for c in text.chars() {
        match with {
            _ if !is_control(c) => replaced.push(c),
            Replacement::Char(substitute) => replaced.push(substitute),
            Replacement::Escape => replaced.extend(c.escape_default()),
            Replacement::Nothing => {}
        }
    }
    replaced
}

/// Whether `c` is a control character, or a bidirectional embedding, override or isolate, which
/// reorders the text after it.
#[inline]
pub fn is_control_or_bidi(c: char) -> bool {
    c.is_control() || matches!(c, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Like [`is_control_or_bidi`], and also true for Unicode's line and paragraph separators.
pub fn is_control_bidi_or_separator(c: char) -> bool {
    is_control_or_bidi(c) || matches!(c, '\u{2028}' | '\u{2029}')
}

/// Like [`is_control_bidi_or_separator`], and also true for the three directional marks.
pub fn is_control_or_layout(c: char) -> bool {
    is_control_bidi_or_separator(c) || matches!(c, '\u{61c}' | '\u{200e}' | '\u{200f}')
}

/// Returns the first `chars_max` characters of `text`, or all of it if it is shorter.
pub fn first_chars(text: &str, chars_max: usize) -> &str {
    text.char_indices().nth(chars_max).map_or(text, |(end, _)| &text[..end])
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_read_however_it_was_saved() {
        let text = "# Pumpenhaus Süd\r\n[node]\r\n";
        let wide: Vec<u16> = "\u{feff}".encode_utf16().chain(text.encode_utf16()).collect();
        let little: Vec<u8> = wide.iter().flat_map(|unit| unit.to_le_bytes()).collect();
        let big: Vec<u8> = wide.iter().flat_map(|unit| unit.to_be_bytes()).collect();
        for saved in [text.as_bytes(), &[UTF8_MARK, text.as_bytes()].concat(), &little, &big] {
            assert_eq!(decode(saved).unwrap(), text);
        }
        assert!(decode(&little[..little.len() - 1]).unwrap_err().contains("UTF-16"));
        let error = decode(b"[node]\n# S\xfcd\n").unwrap_err();
        assert!(error.contains("line 2") && error.contains("code page"), "{error}");
    }

    #[test]
    fn control_characters_are_replaced_escaped_or_removed() {
        let replace = |with| replace_controls("ü\n\x1b[2J\u{85}", char::is_control, with);
        assert_eq!(replace(Replacement::SPACE), "ü  [2J ");
        assert_eq!(replace(Replacement::MARK), "ü\u{fffd}\u{fffd}[2J\u{fffd}");
        assert_eq!(replace(Replacement::Escape), r"ü\n\u{1b}[2J\u{85}");
        assert_eq!(replace(Replacement::Nothing), "ü[2J");
    }

    #[test]
    fn each_set_of_control_characters_contains_the_previous_one() {
        let text = "\t\u{202e}\u{2066}\u{2028}\u{200f}a";
        let replace = |set| replace_controls(text, set, Replacement::Char('?'));
        assert_eq!(replace(char::is_control), "?\u{202e}\u{2066}\u{2028}\u{200f}a");
        assert_eq!(replace(is_control_or_bidi), "???\u{2028}\u{200f}a");
        assert_eq!(replace(is_control_bidi_or_separator), "????\u{200f}a");
        assert_eq!(replace(is_control_or_layout), "?????a");
    }

    #[test]
    fn text_is_shortened_by_characters() {
        assert_eq!([0, 2, 3, 4].map(|max| first_chars("Süd", max)), ["", "Sü", "Süd", "Süd"]);
    }
}
