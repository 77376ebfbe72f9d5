//! Stores a record's key, headers or value by the same field of its series' previous record.
//!
//! | form | the field is | followed by |
//! |---|---|---|
//! | 0 | the same | |
//! | 1 | text with the same [template](super::numbers) | its numbers |
//! | 2 | null | |
//! | 3 | bytes | the bytes; XORed with the previous ones if those have the same length |
//! | 4 | text with a new template | the template and its numbers |
//! | 5 + N | text with the pack's template N | its numbers |
//!
//! A number is stored as its difference from the one at the same position. If the template has
//! changed, that is the number of the last field that changed to it.

use super::numbers::{self, Number};
use super::streams::{self, BYTES, FORMATS, Place, Readers, Skipped, TEXT, Writers, put_bytes};
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use weir_protocol::bytes::{Malformed, put_varlong};

const SAME: usize = 0;
const SAME_TEMPLATE: usize = 1;
const NULL: usize = 2;
const BINARY: usize = 3;
const NEW_TEMPLATE: usize = 4;
const KNOWN_TEMPLATE: usize = 5;

/// Fields with further templates are stored as bytes, which bounds the memory.
const TEMPLATES_MAX: usize = 2_048;

/// The number of a field's last template.
pub type Template = Option<usize>;

/// The last record of a series.
#[derive(Debug, Default)]
pub struct Fields {
    pub key: Field,
    pub headers: Field,
    pub value: Field,
}

/// The last contents of a field in a series.
#[derive(Debug, Default)]
pub struct Field {
    bytes: Vec<u8>,
    template: Template,
    numbers: Vec<Number>,
    /// Whether the decoder has made `bytes` from these numbers, and can change them in place.
    is_joined: bool,
}

#[derive(Debug, Default)]
pub struct Encoder {
    numbers_by_text: BTreeMap<Vec<u8>, usize>,
    templates: Vec<(Vec<u8>, Vec<Number>)>,
    /// The parts of the current field.
    template: Vec<u8>,
    numbers: Vec<Number>,
}

#[derive(Debug, Default)]
pub struct Decoder<'a> {
    /// Each with the last field that changed to it.
    templates: Vec<(&'a [u8], Field)>,
    skipped: Skipped,
}

impl Encoder {
    pub fn put(
        &mut self,
        bytes: Option<&[u8]>,
        field: &mut Field,
        place: Place,
        out: &mut Writers,
    ) {
        let form = match bytes {
            None => NULL,
            Some(bytes) if bytes == field.bytes => SAME,
            Some(bytes) => {
                let is_binary =
                    || bytes.iter().any(|it| *it < b'\t') || str::from_utf8(bytes).is_err();
                let is_text = !place.may_be_binary || !is_binary();
                let form = is_text.then(|| self.put_text(bytes, field, place, out)).flatten();
                if form.is_none() {
                    put_bytes(&mut out[BYTES], bytes);
                    let start = out[BYTES].len() - bytes.len();
                    xor_if_as_long(&mut out[BYTES][start..], &field.bytes);
                }
                field.bytes.clear();
                field.bytes.extend_from_slice(bytes);
                form.unwrap_or(BINARY)
            }
        };
        put_varlong(&mut out[place.forms], form as i64);
    }

    /// Returns the form, or `None` if there are too many templates.
    fn put_text(
        &mut self,
        text: &[u8],
        field: &mut Field,
        place: Place,
        out: &mut Writers,
    ) -> Option<usize> {
        self.template.clear();
        self.numbers.clear();
        match place.has_numbers {
            true => numbers::split(text, &mut self.template, &mut self.numbers),
            false => put_bytes(&mut self.template, text),
        }
        let is_same = field.template.is_some_and(|it| self.templates[it].0 == self.template);
        let (number, form) = match field.template.filter(|_| is_same) {
            Some(number) => (number, SAME_TEMPLATE),
            None => self.find_template(out)?,
        };
        let first = &mut self.templates[number].1;
        if !is_same {
            field.template = Some(number);
            field.numbers.clone_from(first);
        }
        for (position, (found, previous)) in self.numbers.iter().zip(&mut field.numbers).enumerate()
        {
            let found = found.after(*previous);
            put_varlong(&mut out[FORMATS], found.format(*previous));
            let difference = found.digits.wrapping_sub(previous.rescaled(found.scale));
            put_varlong(&mut out[place.column(position)], difference);
            *previous = found;
        }
        if !is_same {
            first.clone_from(&field.numbers);
        }
        Some(form)
    }

    /// Returns the number of the current template, and the form that names it.
    fn find_template(&mut self, out: &mut Writers) -> Option<(usize, usize)> {
        if let Some(number) = self.numbers_by_text.get(&self.template) {
            return Some((*number, KNOWN_TEMPLATE + number));
        }
        let number = Some(self.templates.len()).filter(|it| *it < TEMPLATES_MAX)?;
        put_bytes(&mut out[TEXT], &self.template);
        self.numbers_by_text.insert(self.template.clone(), number);
        let zeros = alloc::vec![Number::default(); self.numbers.len()];
        self.templates.push((self.template.clone(), zeros));
        Some((number, NEW_TEMPLATE))
    }
}

impl<'a> Decoder<'a> {
    /// Reads the next contents of a field into it, and returns them.
    #[inline(always)]
    pub fn take<'b>(
        &mut self,
        field: &'b mut Field,
        place: Place,
        input: &mut Readers<'a>,
    ) -> Result<Option<&'b [u8]>, Malformed> {
        match streams::count(&mut input[place.forms])? {
            SAME => {}
            NULL => return Ok(None),
            BINARY => {
                let bytes = streams::bytes(&mut input[BYTES])?;
                field.is_joined = false;
                if !xor_if_as_long(&mut field.bytes, bytes) {
                    field.bytes.clear();
                    field.bytes.extend_from_slice(bytes);
                }
            }
            SAME_TEMPLATE => {
                self.skipped.pass(input)?;
                field.take_numbers(place, input)?;
                field.join(self.templates[field.template.ok_or(Malformed)?].0)?;
            }
            form => {
                let number = self.change_template(form, place, true, input)?;
                let last = &self.templates[number].1;
                field.bytes.clone_from(&last.bytes);
                field.numbers.clone_from(&last.numbers);
                (field.template, field.is_joined) = (Some(number), true);
            }
        }
        Ok(Some(&field.bytes))
    }

    /// Passes a field whose contents are never needed. Other series continue from its numbers only
    /// if its template changes.
    #[inline(always)]
    pub fn skip(
        &mut self,
        template: &mut Template,
        place: Place,
        input: &mut Readers<'a>,
    ) -> Result<(), Malformed> {
        match streams::count(&mut input[place.forms])? {
            SAME | NULL => Ok(()),
            BINARY => streams::bytes(&mut input[BYTES]).map(drop),
            SAME_TEMPLATE => {
                let (_, last) = &self.templates[template.ok_or(Malformed)?];
                self.skipped.add(last.numbers.len(), place, input)
            }
            form => {
                *template = Some(self.change_template(form, place, false, input)?);
                Ok(())
            }
        }
    }

    /// Reads the numbers of a field that changes to a template, and returns the template's number.
    fn change_template(
        &mut self,
        form: usize,
        place: Place,
        is_wanted: bool,
        input: &mut Readers<'a>,
    ) -> Result<usize, Malformed> {
        let number = form.checked_sub(KNOWN_TEMPLATE).unwrap_or(self.templates.len());
        if form == NEW_TEMPLATE {
            let text = streams::bytes(&mut input[TEXT])?;
            let numbers = alloc::vec![Number::default(); numbers::count_in(text)?];
            self.templates.push((text, Field { numbers, ..Field::default() }));
        }
        let (text, last) = self.templates.get_mut(number).ok_or(Malformed)?;
        self.skipped.pass(input)?;
        last.is_joined &= is_wanted;
        last.take_numbers(place, input)?;
        if is_wanted {
            last.join(text)?;
        }
        Ok(number)
    }
}

impl Field {
    /// Empties a field that is only skipped from now on, so that another series can reuse it.
    pub fn release(&mut self) -> Template {
        self.bytes.clear();
        self.template.take()
    }

    /// The bytes stay joined if the new numbers fit into the places of the previous ones.
    fn take_numbers(&mut self, place: Place, input: &mut Readers<'_>) -> Result<(), Malformed> {
        let mut formats = input[FORMATS];
        for (position, number) in self.numbers.iter_mut().enumerate() {
            let format = streams::count(&mut formats)?;
            let difference = input[place.column(position)].varlong()?;
            if format != 0 || difference != 0 {
                let previous = core::mem::replace(number, number.following(format, difference)?);
                self.is_joined = self.is_joined && number.overwrite(previous, &mut self.bytes);
            }
        }
        input[FORMATS] = formats;
        Ok(())
    }

    fn join(&mut self, template: &[u8]) -> Result<(), Malformed> {
        match core::mem::replace(&mut self.is_joined, true) {
            true => Ok(()),
            false => numbers::join(template, &mut self.numbers, &mut self.bytes),
        }
    }
}

fn xor_if_as_long(bytes: &mut [u8], other: &[u8]) -> bool {
    if bytes.len() == other.len() {
        bytes.iter_mut().zip(other).for_each(|(byte, other)| *byte ^= other);
    }
    bytes.len() == other.len()
}
