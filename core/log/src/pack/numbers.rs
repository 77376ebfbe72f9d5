//! The decimal numbers in a text, and the *template* that remains without them.
//!
//! A template is the pieces of text around the numbers, each with its length. Signs and exponents
//! are text, so any bytes can be split and joined again.

use super::streams::{bytes, put_bytes};
use alloc::vec::Vec;
use weir_protocol::bytes::{Malformed, SliceReader};

/// The digits of one number. A longer run of digits is several numbers.
const DIGITS_MAX: usize = 18;

/// The rest of a text with more numbers is part of its template.
const NUMBERS_MAX: usize = 512;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Number {
    /// The value without its decimal point.
    pub digits: i64,
    /// The number of digits after the point.
    pub scale: u8,
    /// Leading zeros fill it up to this many digits.
    pub width: u8,
    /// The length and the end of its text, where [`join`] has last written it.
    len: u8,
    end: u32,
}

impl Number {
    /// The digits that this number would have with another scale, by which it predicts the next.
    #[inline]
    pub fn rescaled(self, scale: u8) -> i64 {
        match scale.checked_sub(self.scale) {
            Some(0) => self.digits,
            Some(more) => self.digits.wrapping_mul(10i64.pow(more.into())),
            None => self.digits / 10i64.pow((self.scale - scale).into()),
        }
    }

    /// Takes the width of the previous number if that gives the same text. `width` must be the
    /// number of digits in the text.
    pub fn after(self, previous: Number) -> Number {
        let needed = self.digits.checked_ilog10().map_or(0, |log| log as u8).max(self.scale) + 1;
        let width = match self.width > needed {
            true => self.width,
            false if previous.width <= self.width => previous.width,
            false => 0,
        };
        Number { width, ..self }
    }

    /// The format as it is stored: 0 if it is that of the previous number.
    pub fn format(self, previous: Number) -> i64 {
        let is_same = (self.scale, self.width) == (previous.scale, previous.width);
        if is_same {
            0
        } else {
            1 + i64::from(self.scale) + DIGITS_MAX as i64 * i64::from(self.width)
        }
    }

    /// Reverses [`Number::format`], given the difference from the prediction.
    #[inline(always)]
    pub fn following(self, format: usize, difference: i64) -> Result<Number, Malformed> {
        let (scale, width) = match format.checked_sub(1) {
            None => return Ok(Number { digits: self.digits.wrapping_add(difference), ..self }),
            Some(it) if it / DIGITS_MAX > DIGITS_MAX => return Err(Malformed),
            Some(it) => ((it % DIGITS_MAX) as u8, (it / DIGITS_MAX) as u8),
        };
        Ok(Number { digits: self.rescaled(scale).wrapping_add(difference), scale, width, ..self })
    }

    /// Replaces the number that it follows in a joined text, from the last digit to the first one
    /// that differs. Returns `false` if it does not fit.
    #[inline(always)]
    pub fn overwrite(self, previous: Number, text: &mut [u8]) -> bool {
        if self.text_len() != usize::from(self.len) || self.scale != previous.scale {
            return false;
        }
        let (mut new, mut old) = (self.digits as u64, previous.digits as u64);
        let mut at = self.end as usize;
        while new != old {
            at = at.wrapping_sub(1);
            match text.get_mut(at) {
                Some(b'.') => {}
                Some(byte) => (*byte, new, old) = (b'0' | (new % 10) as u8, new / 10, old / 10),
                None => return false,
            }
        }
        true
    }

    #[inline(always)]
    fn text_len(self) -> usize {
        let log = (self.digits as u64).checked_ilog10().unwrap_or(0) as usize;
        let digits = (log.max(self.scale.into()) + 1).max(self.width.into());
        digits + usize::from(self.scale > 0)
    }

    #[inline]
    fn print(self, text: &mut [u8]) {
        let (mut rest, point) = (self.digits as u64, usize::from(self.scale));
        for (from_end, byte) in text.iter_mut().rev().enumerate() {
            match from_end == point && point > 0 {
                true => *byte = b'.',
                false => (*byte, rest) = (b'0' + (rest % 10) as u8, rest / 10),
            }
        }
    }
}

/// Splits a text. The width of each number is its count of digits.
pub fn split(mut text: &[u8], template: &mut Vec<u8>, numbers: &mut Vec<Number>) {
    let run = |text: &[u8], max| text.iter().take(max).take_while(|it| it.is_ascii_digit()).count();
    while numbers.len() < NUMBERS_MAX
        && let Some(start) = text.iter().position(u8::is_ascii_digit)
    {
        put_bytes(template, &text[..start]);
        let (whole, rest) = text[start..].split_at(run(&text[start..], DIGITS_MAX));
        let fraction = rest.strip_prefix(b".").unwrap_or_default();
        let fraction = &fraction[..run(fraction, DIGITS_MAX - whole.len())];
        let all = whole.iter().chain(fraction);
        numbers.push(Number {
            digits: all.fold(0, |digits, digit| digits * 10 + i64::from(digit - b'0')),
            scale: fraction.len() as u8,
            width: (whole.len() + fraction.len()) as u8,
            ..Number::default()
        });
        text = &rest[fraction.len() + usize::from(!fraction.is_empty())..];
    }
    put_bytes(template, text);
}

/// The number of numbers in a template.
pub fn count_in(template: &[u8]) -> Result<usize, Malformed> {
    let (mut pieces, mut count) = (SliceReader::new(template), 0);
    bytes(&mut pieces)?;
    while !pieces.rest().is_empty() && count < NUMBERS_MAX {
        bytes(&mut pieces)?;
        count += 1;
    }
    Ok(count)
}

/// Reverses [`split`].
pub fn join(template: &[u8], numbers: &mut [Number], out: &mut Vec<u8>) -> Result<(), Malformed> {
    let mut pieces = SliceReader::new(template);
    out.clear();
    out.reserve(template.len() + 4 * numbers.len());
    for number in numbers {
        out.extend_from_slice(bytes(&mut pieces)?);
        let (start, len) = (out.len(), number.text_len());
        out.resize(start + len, 0);
        number.print(&mut out[start..]);
        (number.len, number.end) = (len as u8, out.len() as u32);
    }
    out.extend_from_slice(bytes(&mut pieces)?);
    Ok(())
}
