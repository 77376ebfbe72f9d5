//! Turns plain JSON into Avro's binary encoding.
//!
//! A union takes the branch that suits the value best, and the next one if that fails. Trying
//! branches and expanding defaults can both be exponential, so the work has a budget.

use std::collections::BTreeSet;

use base64ct::{Base64, Encoding};
use weir_protocol::bytes::put_varlong;

use super::super::DEPTH_MAX;
use super::logical::{self, Logical};
use super::tree::{Json, Member, Syntax, is_integer};
use super::types::{Field, Id, Kind, NameList, Type, Types};
use super::{Avro, Invalid, ValueError, excerpt};

/// A step is one value, one branch or field looked at, or [`BYTES_PER_STEP`] bytes of text.
const STEPS_BASE: usize = 100_000;
const STEPS_PER_BYTE: usize = 16;
const BYTES_PER_STEP: usize = 4;

/// Defaults can make the output far longer than the payload.
const OUTPUT_BYTES_MAX: usize = 32 << 20;

/// The number of ranks that [`rank`] returns.
const RANKS: u8 = 6;

impl Avro {
    pub fn encode(&self, json: &[u8]) -> Result<Vec<u8>, Invalid> {
        let text = str::from_utf8(json).map_err(|_| Invalid("the payload is not UTF-8".into()))?;
        let value = Json::parse(text, Syntax::Strict)
            .map_err(|why| Invalid(format!("the payload is not valid JSON: {why}")))?;
        let mut encoder = Encoder {
            types: &self.types,
            out: Vec::with_capacity(json.len() / 2),
            steps_left: json.len().saturating_mul(STEPS_PER_BYTE).saturating_add(STEPS_BASE),
            is_default: false,
        };
        match encoder.any(self.root, &value, 0) {
            Ok(()) => Ok(encoder.out),
            Err(_) if encoder.steps_left == 0 => Err(Invalid(TOO_COMPLEX.into())),
            Err(error) => Err(error.into()),
        }
    }
}

const TOO_COMPLEX: &str = "the value is too large or too complex to encode with this schema";

struct Encoder<'a> {
    types: &'a Types,
    out: Vec<u8>,
    steps_left: usize,
    /// Whether the value is a default from the schema. Those are written as the specification says:
    /// without logical types, and with one character for each byte.
    is_default: bool,
}

impl Encoder<'_> {
    fn spend(&mut self, steps: usize) -> Result<(), &'static str> {
        let has_room = self.out.len() <= OUTPUT_BYTES_MAX;
        self.steps_left = if has_room { self.steps_left.saturating_sub(steps) } else { 0 };
        if self.steps_left == 0 { Err(TOO_COMPLEX) } else { Ok(()) }
    }

    fn any(&mut self, id: Id, json: &Json<'_>, depth: usize) -> Result<(), ValueError> {
        self.spend(1)?;
        let this = &self.types[id];
        if this.kind.is_container() && depth >= DEPTH_MAX {
            return Err(format!("the value is nested more than {DEPTH_MAX} levels deep").into());
        }
        match (&this.kind, json) {
            (Kind::Union(branches), _) => self.union(branches, json, depth),
            (Kind::Record { names, fields, .. }, Json::Object(members)) => {
                self.record((names, fields), members, depth + 1)
            }
            (Kind::Array(id), Json::Array(items)) => self.array(*id, items, depth + 1),
            (Kind::Map(id), Json::Object(members)) => self.map(*id, members, depth + 1),
            _ => Ok(self.scalar(this, json)?),
        }
    }

    fn record(
        &mut self,
        (names, fields): (&NameList, &[Field]),
        members: &[Member<'_>],
        depth: usize,
    ) -> Result<(), ValueError> {
        self.spend(fields.len() + members.len())?;
        let mut values = vec![None; fields.len()];
        for (key, value) in members {
            let reason = match names.position(key) {
                Some(at) if values[at].replace(value).is_none() => continue,
                Some(_) => "occurs twice",
                None if self.is_default => continue,
                None => "is not in the schema",
            };
            return Err(ValueError::from(reason).in_field(key));
        }
        for ((name, field), value) in names.all().iter().zip(fields).zip(values) {
            let result = match value {
                Some(value) => self.any(field.id, value, depth),
                None => self.default(field, depth),
            };
            result.map_err(|error| error.in_field(name))?;
        }
        Ok(())
    }

    fn default(&mut self, field: &Field, depth: usize) -> Result<(), ValueError> {
        let default = field.default.as_ref().ok_or("is missing and has no default")?;
        let was_default = std::mem::replace(&mut self.is_default, true);
        let result = self.any(field.id, default, depth);
        self.is_default = was_default;
        result.map_err(|error| match was_default {
            true => error,
            false => format!("is missing, and its default is invalid: {}", error.reason).into(),
        })
    }

    fn array(&mut self, id: Id, items: &[Json<'_>], depth: usize) -> Result<(), ValueError> {
        if !items.is_empty() {
            put_varlong(&mut self.out, items.len() as i64);
        }
        for (index, item) in items.iter().enumerate() {
            self.any(id, item, depth).map_err(|error| error.in_item(index))?;
        }
        self.out.push(0);
        Ok(())
    }

    fn map(&mut self, id: Id, members: &[Member<'_>], depth: usize) -> Result<(), ValueError> {
        if !members.is_empty() {
            put_varlong(&mut self.out, members.len() as i64);
        }
        let mut keys = BTreeSet::new();
        for (key, value) in members {
            self.spend(key.len() / BYTES_PER_STEP)?;
            if !keys.insert(key) {
                return Err(ValueError::from("occurs twice").in_field(key));
            }
            put_bytes(key.as_bytes(), &mut self.out);
            self.any(id, value, depth).map_err(|error| error.in_field(key))?;
        }
        self.out.push(0);
        Ok(())
    }

    /// Tries the value as it is, and then as a wrapper that names a branch. If nothing fits, the
    /// error is the wrapper's, or else that of the branch that got furthest.
    fn union(&mut self, branches: &[Id], json: &Json<'_>, depth: usize) -> Result<(), ValueError> {
        self.spend(branches.len())?;
        let types = self.types;
        let mut best: Option<ValueError> = None;
        for wanted in 0..RANKS {
            for (index, &id) in branches.iter().enumerate() {
                if rank(&types[id], json, self.is_default) != Some(wanted) {
                    continue;
                }
                let Err(error) = self.branch((index, id), json, depth) else { return Ok(()) };
                self.spend(error.path.len())?;
                if best.as_ref().is_none_or(|best| error.path.len() > best.path.len()) {
                    best = Some(error);
                }
            }
        }
        if let [(key, value)] = json.members() {
            let by_full_name = branches.iter().position(|&id| types[id].full_name() == key);
            let by_short_name = || branches.iter().position(|&id| types[id].short_name() == key);
            if let Some(index) = by_full_name.or_else(by_short_name) {
                return self.branch((index, branches[index]), value, depth);
            }
        }
        Err(best.unwrap_or_else(|| {
            let names: Vec<_> =
                branches.iter().take(20).map(|&id| types[id].short_name()).collect();
            format!("expected {}, got {}", excerpt(&names.join(" or ")), json.summary()).into()
        }))
    }

    fn branch(
        &mut self,
        (index, id): (usize, Id),
        json: &Json<'_>,
        depth: usize,
    ) -> Result<(), ValueError> {
        let start = self.out.len();
        put_varlong(&mut self.out, index as i64);
        self.any(id, json, depth).inspect_err(|_| self.out.truncate(start))
    }

    fn scalar(&mut self, this: &Type, json: &Json<'_>) -> Result<(), String> {
        if let Json::String(text) | Json::Number(text) = json {
            self.spend(text.len() / BYTES_PER_STEP)?;
        }
        let logical = this.logical.filter(|_| !self.is_default);
        match (&this.kind, json) {
            (Kind::Null, Json::Null) => {}
            (Kind::Boolean, Json::Bool(value)) => self.out.push(u8::from(*value)),
            (Kind::Int | Kind::Long, _) => {
                put_varlong(&mut self.out, integer(this, logical, json)?)
            }
            (Kind::Float, _) => self.out.extend((self.float(this, json)? as f32).to_le_bytes()),
            (Kind::Double, _) => self.out.extend(self.float(this, json)?.to_le_bytes()),
            (Kind::String, Json::String(text)) => {
                if logical.is_some() {
                    logical::parse_uuid(text)?;
                }
                put_bytes(text.as_bytes(), &mut self.out);
            }
            (Kind::Enum { symbols, .. }, Json::String(text)) => {
                let unknown =
                    || format!("{} is not a symbol of {}", json.summary(), this.summary());
                put_varlong(&mut self.out, symbols.position(text).ok_or_else(unknown)? as i64);
            }
            (Kind::Bytes, _) => put_bytes(&self.binary(this, logical, json)?, &mut self.out),
            (&Kind::Fixed(size), _) => {
                let bytes = self.binary(this, logical, json)?;
                if let Some(Logical::Decimal { .. }) = logical {
                    let padding = size.saturating_sub(bytes.len());
                    self.spend(padding)?;
                    let sign =
                        if bytes.first().is_some_and(|&byte| byte >= 0x80) { 0xff } else { 0 };
                    self.out.extend(std::iter::repeat_n(sign, padding));
                } else if bytes.len() != size {
                    return Err(format!("expected {size} bytes, got {}", bytes.len()));
                }
                self.out.extend(bytes);
            }
            _ => return Err(mismatch(this, json)),
        }
        Ok(())
    }

    /// Returns a value that the type, float or double, holds exactly.
    fn float(&self, this: &Type, json: &Json<'_>) -> Result<f64, String> {
        let digits = match (json, json.as_str()) {
            (Json::Number(digits), _) => digits,
            (_, Some("NaN")) => return Ok(f64::NAN),
            (_, Some("Infinity")) => return Ok(f64::INFINITY),
            (_, Some("-Infinity")) => return Ok(f64::NEG_INFINITY),
            _ => return Err(mismatch(this, json)),
        };
        let value = match this.kind {
            Kind::Float => digits.parse::<f32>().map(f64::from),
            _ => digits.parse(),
        };
        let value = value.map_err(|_| mismatch(this, json))?;
        let mut mantissa = digits.bytes().take_while(|byte| !b"eE".contains(byte));
        let is_underflow = value == 0.0 && mantissa.any(|byte| matches!(byte, b'1'..=b'9'));
        if !value.is_finite() || is_underflow {
            return Err(format!("{} is out of range for {}", json.summary(), this.summary()));
        }
        // Both types hold every integer of up to seven digits.
        let may_be_rounded = digits.len() > 7 && is_integer(digits) && !self.is_default;
        if may_be_rounded && format!("{value:.0}") != *digits {
            return Err(format!("{} would be rounded in a {}", json.summary(), this.summary()));
        }
        Ok(value)
    }

    fn binary(
        &mut self,
        this: &Type,
        logical: Option<Logical>,
        json: &Json<'_>,
    ) -> Result<Vec<u8>, String> {
        match (logical, json) {
            (Some(Logical::Decimal { precision, scale }), Json::Number(n) | Json::String(n)) => {
                self.spend(scale as usize / BYTES_PER_STEP)?;
                logical::parse_decimal(n, precision, scale)
            }
            (Some(Logical::BigDecimal), Json::Number(text) | Json::String(text)) => {
                let (unscaled, scale) = logical::parse_number(text)?.into_bigint_and_exponent();
                let mut bytes = Vec::new();
                put_bytes(&unscaled.to_signed_bytes_be(), &mut bytes);
                put_varlong(&mut bytes, scale);
                Ok(bytes)
            }
            (Some(Logical::Uuid), Json::String(text)) => {
                Ok(logical::parse_uuid(text)?.as_bytes().to_vec())
            }
            (Some(Logical::Duration), _) => logical::parse_duration(json),
            (None, Json::String(text)) if self.is_default => {
                let bytes = text.chars().map(u8::try_from).collect::<Result<_, _>>();
                bytes.map_err(|_| format!("{} has characters above U+00FF", json.summary()))
            }
            (None, Json::String(text)) => {
                Base64::decode_vec(text).map_err(|_| format!("{} is not base64", json.summary()))
            }
            _ => Err(mismatch(this, json)),
        }
    }
}

/// Ranks a union's branch for a value, from 0 (best). Returns `None` if it cannot hold the value.
fn rank(branch: &Type, json: &Json<'_>, is_default: bool) -> Option<u8> {
    let rank = match (json, &branch.kind, branch.logical.filter(|_| !is_default)) {
        (Json::Null, Kind::Null, _)
        | (Json::Bool(_), Kind::Boolean, _)
        | (Json::Array(_), Kind::Array(_), _)
        | (Json::Object(_), _, Some(Logical::Duration))
        | (Json::String(_), Kind::Enum { .. }, _) => 0,
        (Json::Object(members), Kind::Record { fields, .. }, _) => {
            u8::from(members.len() != fields.len())
        }
        (Json::Number(digits), Kind::Int | Kind::Long, logical) if is_integer(digits) => {
            if logical.is_some() { 2 } else { 0 }
        }
        (Json::Number(_), _, Some(Logical::Decimal { .. } | Logical::BigDecimal))
        | (Json::String(_), Kind::String, _) => 1,
        (Json::Object(_), Kind::Map(_), _)
        | (Json::String(_), _, Some(Logical::Temporal(_) | Logical::Uuid)) => 2,
        (Json::Number(_), Kind::Double, _)
        | (Json::String(_), Kind::Bytes | Kind::Fixed(_), None) => 3,
        (Json::Number(_), Kind::Float, _)
        | (Json::String(_), Kind::Float | Kind::Double, _)
        | (Json::String(_), _, Some(Logical::Decimal { .. } | Logical::BigDecimal)) => 4,
        (Json::Number(_), Kind::Int | Kind::Long, _) => 5,
        _ => return None,
    };
    // A default belongs to the first branch that fits.
    Some(if is_default { 0 } else { rank })
}

fn integer(this: &Type, logical: Option<Logical>, json: &Json<'_>) -> Result<i64, String> {
    let out_of_range = || format!("{} is out of range for {}", json.summary(), this.summary());
    let value = match (json, logical) {
        (Json::String(text), Some(Logical::Temporal(temporal))) => temporal.parse(text)?,
        (Json::Number(digits), _) if is_integer(digits) => {
            digits.parse().map_err(|_| out_of_range())?
        }
        (Json::Number(digits), _) => {
            if !digits.parse::<f64>().is_ok_and(|value| value.abs() < 1e19) {
                return Err(out_of_range());
            }
            let number = logical::parse_number(digits)?;
            if !number.is_integer() {
                return Err(mismatch(this, json));
            }
            let (whole, _) = number.with_scale(0).into_bigint_and_exponent();
            i64::try_from(whole).map_err(|_| out_of_range())?
        }
        _ => return Err(mismatch(this, json)),
    };
    match logical {
        _ if matches!(this.kind, Kind::Int) && i32::try_from(value).is_err() => Err(out_of_range()),
        Some(Logical::Temporal(temporal)) => temporal.check(value),
        _ => Ok(value),
    }
}

fn mismatch(this: &Type, json: &Json<'_>) -> String {
    format!("expected {}, got {}", this.summary(), json.summary())
}

fn put_bytes(bytes: &[u8], out: &mut Vec<u8>) {
    put_varlong(out, bytes.len() as i64);
    out.extend_from_slice(bytes);
}
