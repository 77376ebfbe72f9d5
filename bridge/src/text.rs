//! Decodes text files as common editors save them: with a byte-order mark, in UTF-16, or in a code
//! page.

use std::borrow::Cow;

pub const UTF8_MARK: &[u8] = b"\xef\xbb\xbf";

/// The text of a file. What marks itself is decoded; a code page cannot be guessed, so an error
/// names the line and what to do.
pub fn decode(bytes: &[u8]) -> Result<Cow<'_, str>, String> {
    let wide = |order: fn([u8; 2]) -> u16| {
        let units = bytes.chunks(2).map(|pair| pair.try_into().map_or(0xd800, order));
        let text: Result<String, _> = char::decode_utf16(units).collect();
        let text = text.map_err(
            |_| "the file has a UTF-16 byte-order mark but is not valid UTF-16: save it as UTF-8",
        )?;
        Ok(Cow::Owned(text.trim_start_matches('\u{feff}').into()))
    };
    match utf16(bytes) {
        Some(Utf16::LittleEndian) => wide(u16::from_le_bytes),
        Some(Utf16::BigEndian) => wide(u16::from_be_bytes),
        None => {
            let bytes = bytes.strip_prefix(UTF8_MARK).unwrap_or(bytes);
            let text = std::str::from_utf8(bytes).map_err(|error| {
                let before = bytes.iter().take(error.valid_up_to());
                let line = 1 + before.filter(|byte| **byte == b'\n').count();
                format!("line {line} is {NOT_UTF8}: save the file as UTF-8")
            })?;
            Ok(Cow::Borrowed(text))
        }
    }
}

/// What a byte sequence most likely is that is no UTF-8.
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
}
