//! Turns Avro's binary encoding into JSON text with [marks](Mark).
//!
//! Nothing is reserved for a claimed length. Values such as nulls and empty records take no input,
//! so the work is bounded by a limit on the output, to which every value adds.

use base64ct::{Base64, Encoding};
use uuid::Uuid;
use weir_value::Mark;

use super::super::{DEPTH_MAX, escaped_bytes, non_finite};
use super::logical::{DURATION_PARTS, Logical, format_decimal};
use super::tree::quote;
use super::types::{Id, Kind, Type, Types};
use super::{Avro, Invalid, ValueError};

/// The output may be this long, plus the schema's length, plus an allowance for each input byte
/// that covers a long field name.
const OUTPUT_BYTES_BASE: usize = 64 << 10;
const OUTPUT_BYTES_PER_BYTE: usize = 256;
const OUTPUT_BYTES_MAX: usize = 32 << 20;

impl Avro {
    /// Returns `None` if the text is longer than `bytes_max`.
    pub fn decode_within(&self, body: &[u8], bytes_max: usize) -> Result<Option<String>, Invalid> {
        let allowance = body.len().saturating_mul(OUTPUT_BYTES_PER_BYTE);
        let limit = allowance.saturating_add(OUTPUT_BYTES_BASE + self.text_bytes);
        let mut decoder = Decoder {
            types: &self.types,
            input: Input(body),
            out: String::new(),
            limit: limit.min(OUTPUT_BYTES_MAX),
            bytes_max,
            is_short_of_room: false,
        };
        match decoder.any(self.root, 0) {
            _ if decoder.is_short_of_room => return Ok(None),
            decoded => decoded?,
        }
        match decoder.input.0.len() {
            0 => Ok(Some(decoder.out)),
            1 => Err(Invalid("1 byte is left after the value".into())),
            count => Err(Invalid(format!("{count} bytes are left after the value"))),
        }
    }
}

struct Decoder<'a> {
    types: &'a Types,
    input: Input<'a>,
    out: String,
    limit: usize,
    /// The memory that the caller has for the text. It may try again with more.
    bytes_max: usize,
    is_short_of_room: bool,
}

impl Decoder<'_> {
    fn any(&mut self, id: Id, depth: usize) -> Result<(), ValueError> {
        let mut this = &self.types[id];
        if let Kind::Union(branches) = &this.kind {
            this = &self.types[*self.input.choice(branches, "union branch")?];
        }
        if this.kind.is_container() && depth >= DEPTH_MAX {
            return Err(format!("the value is nested more than {DEPTH_MAX} levels deep").into());
        }
        if self.out.len() > self.limit {
            return Err(format!("the value is longer than {} bytes as JSON", self.limit).into());
        }
        self.make_room(0)?;
        match &this.kind {
            Kind::Record { names, fields, .. } => {
                self.out.push('{');
                for (index, (name, field)) in names.all().iter().zip(fields).enumerate() {
                    self.separate(index);
                    self.member(name, field.id, depth)?;
                }
                self.out.push('}');
            }
            Kind::Array(items) => {
                self.out.push('[');
                self.blocks(|this, index| {
                    this.any(*items, depth + 1).map_err(|e| e.in_item(index))
                })?;
                self.out.push(']');
            }
            Kind::Map(values) => {
                self.out.push('{');
                self.blocks(|this, _| {
                    let key = this.input.string()?;
                    this.member(key, *values, depth)
                })?;
                self.out.push('}');
            }
            _ => self.scalar(this)?,
        }
        Ok(())
    }

    fn member(&mut self, key: &str, id: Id, depth: usize) -> Result<(), ValueError> {
        self.string(key)?;
        self.out.push(':');
        self.any(id, depth + 1).map_err(|error| error.in_field(key))
    }

    fn string(&mut self, text: &str) -> Result<(), String> {
        // No escape is longer than six bytes, so most texts need not be measured.
        if self.out.len() + 6 * text.len() > self.bytes_max {
            self.make_room(escaped_bytes(text))?;
        }
        quote(text, &mut self.out);
        Ok(())
    }

    fn marked(&mut self, mark: Mark, text: &str) {
        self.out.push(mark.as_char());
        quote(text, &mut self.out);
    }

    fn make_room(&mut self, bytes: usize) -> Result<(), String> {
        self.is_short_of_room = self.out.len() + bytes > self.bytes_max;
        if self.is_short_of_room { Err(String::new()) } else { Ok(()) }
    }

    fn separate(&mut self, index: usize) {
        if index > 0 {
            self.out.push(',');
        }
    }

    fn blocks(
        &mut self,
        item: impl Fn(&mut Self, usize) -> Result<(), ValueError>,
    ) -> Result<(), ValueError> {
        let mut index = 0;
        loop {
            let count = self.input.long()?;
            if count == 0 {
                return Ok(());
            }
            // A negative count is followed by the block's size in bytes.
            let size = if count < 0 { Some(self.input.long()?) } else { None };
            let before = self.input.0.len();
            for _ in 0..count.unsigned_abs() {
                self.separate(index);
                item(self, index)?;
                index += 1;
            }
            if size.is_some_and(|size| usize::try_from(size) != Ok(before - self.input.0.len())) {
                return Err("a block does not have the size that it declares".into());
            }
        }
    }

    fn scalar(&mut self, this: &Type) -> Result<(), String> {
        match &this.kind {
            Kind::Boolean => self.out.push_str(match self.input.array()? {
                [0] => "false",
                [1] => "true",
                [byte] => return Err(format!("{byte} is not a boolean")),
            }),
            Kind::Int | Kind::Long => {
                let value = self.input.long()?;
                if matches!(this.kind, Kind::Int) && i32::try_from(value).is_err() {
                    return Err(format!("{value} is out of range for int"));
                }
                match this.logical {
                    Some(Logical::Temporal(temporal)) => match temporal.format(value) {
                        Some(text) if temporal.is_instant() => self.marked(Mark::Timestamp, &text),
                        Some(text) => quote(&text, &mut self.out),
                        None => self.out.push_str(&value.to_string()),
                    },
                    _ => self.out.push_str(&value.to_string()),
                }
            }
            Kind::Float => match f32::from_le_bytes(self.input.array()?) {
                value if value.is_finite() => self.out.push_str(&format!("{value:?}")),
                value => self.marked(Mark::NotFinite, non_finite(value.into())),
            },
            Kind::Double => match f64::from_le_bytes(self.input.array()?) {
                value if value.is_finite() => self.out.push_str(&format!("{value:?}")),
                value => self.marked(Mark::NotFinite, non_finite(value)),
            },
            Kind::String => self.input.string().and_then(|text| self.string(text))?,
            Kind::Bytes => self.out.push_str(&binary(self.input.bytes()?, this.logical)?),
            Kind::Fixed(size) => self.out.push_str(&binary(self.input.take(*size)?, this.logical)?),
            Kind::Enum { symbols, .. } => {
                quote(self.input.choice::<String>(symbols.all(), "enum symbol")?, &mut self.out);
            }
            _ => self.out.push_str("null"),
        }
        Ok(())
    }
}

fn binary(bytes: &[u8], logical: Option<Logical>) -> Result<String, String> {
    let mut input = Input(bytes);
    let decimal = |digits| format!("{}{digits}", Mark::Decimal.as_char());
    match logical {
        Some(Logical::Decimal { scale, .. }) => format_decimal(bytes, scale.into()).map(decimal),
        Some(Logical::BigDecimal) => match (input.bytes()?, input.long()?) {
            (unscaled, scale) if input.0.is_empty() => format_decimal(unscaled, scale).map(decimal),
            _ => Err("bytes are left after the decimal".into()),
        },
        Some(Logical::Uuid) => Ok(format!("\"{}\"", Uuid::from_bytes(input.array()?))),
        Some(Logical::Duration) => {
            let mut parts = Vec::new();
            for key in DURATION_PARTS {
                parts.push(format!("\"{key}\":{}", u32::from_le_bytes(input.array()?)));
            }
            Ok(format!("{{{}}}", parts.join(",")))
        }
        Some(Logical::Temporal(_)) | None => {
            Ok(format!("{}\"{}\"", Mark::Bytes.as_char(), Base64::encode_string(bytes)))
        }
    }
}

/// The bytes that have not been read yet.
struct Input<'a>(&'a [u8]);

impl<'a> Input<'a> {
    fn take(&mut self, count: usize) -> Result<&'a [u8], String> {
        Ok(self.0.split_off(..count).ok_or("the data ends inside the value")?)
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], String> {
        let mut array = [0; N];
        array.copy_from_slice(self.take(N)?);
        Ok(array)
    }

    /// Reads a variable-length zigzag integer.
    fn long(&mut self) -> Result<i64, String> {
        let mut zigzag = 0;
        for shift in (0..64).step_by(7) {
            let [byte] = self.array()?;
            if shift == 63 && byte > 1 {
                break;
            }
            zigzag |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Ok((zigzag >> 1) as i64 ^ -((zigzag & 1) as i64));
            }
        }
        Err("an integer has more than 64 bits".into())
    }

    fn bytes(&mut self) -> Result<&'a [u8], String> {
        let length = self.long()?;
        self.take(usize::try_from(length).map_err(|_| format!("{length} is not a valid length"))?)
    }

    fn string(&mut self) -> Result<&'a str, String> {
        Ok(str::from_utf8(self.bytes()?).map_err(|_| "a string is not UTF-8")?)
    }

    fn choice<'c, T>(&mut self, choices: &'c [T], what: &str) -> Result<&'c T, String> {
        let index = self.long()?;
        let choice = usize::try_from(index).ok().and_then(|index| choices.get(index));
        choice.ok_or_else(|| format!("there is no {what} with the index {index}"))
    }
}
