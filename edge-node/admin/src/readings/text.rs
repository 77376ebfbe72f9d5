//! Stores a sensor's name and the start of its value in one compact allocation.
//!
//! Half of a typical JSON payload is field names that thousands of sensors share. Each is replaced
//! with two bytes, the first of which never occurs in UTF-8. Most of the rest is numbers, so in a
//! payload that is ASCII, the bytes that ASCII leaves free stand for pairs of digits.

use std::collections::HashMap;
use std::rc::Rc;

/// The first byte of a code holds the upper three bits of the word's index.
const CODE: u8 = 0xf8;
/// The first of the bytes below [`CODE`] that stand for two of [`DIGITS`].
const PAIR: u8 = 0x80;
const DIGITS: &[u8; 11] = b"0123456789.";
const WORDS_MAX: usize = 8 * 256;
const WORD_BYTES_MAX: usize = 48;
/// JSON is kept beyond the requested characters while it packs into this many bytes, because the
/// field that matters is often the last.
const PACKED_BYTES_MAX: usize = 140;
const JSON_BYTES_MAX: usize = 1_024;

/// The length of the name (4 bytes), the lowest byte that is a code in this value or 0 if it has
/// none (1 byte), the name, and the value.
#[derive(Clone)]
pub struct Text(Rc<[u8]>);

const HEAD_BYTES: usize = 5;

/// The field names that values are packed with. Words are only ever added.
#[derive(Default, Clone)]
pub struct Dictionary {
    words: Vec<Rc<str>>,
    indexes: HashMap<Rc<str>, u16>,
}

impl Text {
    pub fn name_bytes(&self) -> &[u8] {
        let [a, b, c, d] = [self.0[0], self.0[1], self.0[2], self.0[3]];
        &self.0[HEAD_BYTES..HEAD_BYTES + u32::from_be_bytes([a, b, c, d]) as usize]
    }

    pub fn name(&self) -> &str {
        str::from_utf8(self.name_bytes()).expect("the name was stored from a string")
    }

    pub fn bytes(&self) -> usize {
        self.0.len()
    }
}

impl Dictionary {
    /// Keeps at least the first `chars` characters of the value.
    pub fn pack(&mut self, name: &str, value: &[u8], chars: usize) -> Text {
        let required = prefix_bytes(value, chars);
        let head = &value[..value.len().min(required.max(JSON_BYTES_MAX))];
        let json = head.utf8_chunks().next().map(|chunk| chunk.valid());
        let json = json.filter(|text| text.len() >= required && text.starts_with(['{', '[']));
        let mut bytes = Vec::with_capacity(HEAD_BYTES + name.len() + head.len());
        bytes.extend_from_slice(&(name.len() as u32).to_be_bytes());
        let lowest = json.map_or(0, |json| if json.is_ascii() { PAIR } else { CODE });
        bytes.push(lowest);
        bytes.extend_from_slice(name.as_bytes());
        let Some(json) = json else {
            bytes.extend_from_slice(&value[..required]);
            return Text(bytes.into());
        };
        let (limit, mut done) = (bytes.len() + PACKED_BYTES_MAX, 0);
        for piece in json.split_inclusive(':') {
            let (plain, code) = self.split(piece);
            if done + piece.len() > required && bytes.len() + plain.len() + 2 > limit {
                bytes.extend_from_slice(&value[done..required.max(done)]);
                break;
            }
            match lowest {
                PAIR => push_pairs(&mut bytes, plain.as_bytes()),
                _ => bytes.extend_from_slice(plain.as_bytes()),
            }
            if let Some([high, low]) = code.map(u16::to_be_bytes) {
                bytes.extend_from_slice(&[CODE | high, low]);
            }
            done += piece.len();
        }
        Text(bytes.into())
    }

    /// Returns the part of the value that was kept.
    pub fn unpack(&self, text: &Text) -> Vec<u8> {
        let mut rest = &text.0[HEAD_BYTES + text.name_bytes().len()..];
        let lowest = text.0[HEAD_BYTES - 1];
        if lowest == 0 {
            return rest.to_vec();
        }
        let mut value = Vec::with_capacity(4 * rest.len());
        while let [byte, tail @ ..] = rest {
            rest = tail;
            if *byte < lowest {
                value.push(*byte);
            } else if *byte < CODE {
                let pair = usize::from(byte - PAIR);
                value.push(DIGITS[pair / DIGITS.len()]);
                value.push(DIGITS[pair % DIGITS.len()]);
            } else {
                let index = u16::from_be_bytes([byte & !CODE, rest[0]]);
                value.extend_from_slice(self.words[usize::from(index)].as_bytes());
                rest = &rest[1..];
            }
        }
        value
    }

    /// Splits `21.5,"humidity":` into `21.5` and the index of the rest.
    fn split<'a>(&mut self, piece: &'a str) -> (&'a str, Option<u16>) {
        let Some(quote) = piece.strip_suffix("\":").and_then(|it| it.rfind('"')) else {
            return (piece, None);
        };
        let (plain, word) = piece.split_at(piece[..quote].trim_end_matches([',', '{', ' ']).len());
        if let Some(index) = self.indexes.get(word) {
            return (plain, Some(*index));
        }
        if word.len() > WORD_BYTES_MAX || self.words.len() >= WORDS_MAX {
            return (piece, None);
        }
        let (word, index) = (Rc::<str>::from(word), self.words.len() as u16);
        self.words.push(word.clone());
        self.indexes.insert(word, index);
        (plain, Some(index))
    }
}

fn push_pairs(bytes: &mut Vec<u8>, mut ascii: &[u8]) {
    let index = |digit: u8| if digit == b'.' { 10 } else { digit - b'0' };
    loop {
        ascii = match ascii {
            // There is no code left for two dots.
            [a @ b'0'..=b'9', b @ (b'0'..=b'9' | b'.'), rest @ ..]
            | [a @ b'.', b @ b'0'..=b'9', rest @ ..] => {
                bytes.push(PAIR + index(*a) * DIGITS.len() as u8 + index(*b));
                rest
            }
            [other, rest @ ..] => {
                bytes.push(*other);
                rest
            }
            [] => return,
        };
    }
}

/// The bytes that the first `chars` characters take. An invalid sequence counts as one character.
fn prefix_bytes(value: &[u8], chars: usize) -> usize {
    if value.len() <= chars || value[..chars].is_ascii() {
        return value.len().min(chars);
    }
    let head = &value[..value.len().min(chars.saturating_mul(4))];
    let lengths = head
        .utf8_chunks()
        .flat_map(|chunk| chunk.valid().chars().map(char::len_utf8).chain([chunk.invalid().len()]));
    lengths.filter(|length| *length > 0).take(chars).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_keeps_its_first_characters_and_json_keeps_more() {
        let mut dictionary = Dictionary::default();
        let mut kept = |value: &[u8]| {
            let text = dictionary.pack("tänk", value, 200);
            let kept = dictionary.unpack(&text);
            assert!(text.name() == "tänk" && value.starts_with(&kept));
            kept.len()
        };
        let fields = |from: u32| (from..from + 25).map(|n| format!("\"field_{n}\":1,"));
        let json = |from| format!("{{{}", fields(from).collect::<String>());
        assert_eq!(kept(json(0).as_bytes()), json(0).len());
        assert_eq!(kept(&[0xff; 900]), 200);
        assert_eq!(kept(b"[0.9,99..9,.9.,-1009]"), 21);
        assert_eq!(kept("🌡".repeat(300).as_bytes()), 800);
        assert_eq!(kept(format!("{{\"a\":\"{}", "é".repeat(900)).as_bytes()), 6 + 2 * 194);
        assert_eq!(kept(b"{\"a\":\xf8\xff"), 7);
        // The dictionary fills up on the way.
        assert!((0..200).all(|n| kept(json(n * 30).as_bytes()) >= 200));
    }
}
