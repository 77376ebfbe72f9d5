//! Functions on text. Positions count characters, from 1.

use std::borrow::Cow;

use super::{Expr, Function};
use crate::limits::TEXT_BYTES_MAX;
use crate::value::Value;

/// Matching a contrived pattern takes quadratic time. After this many steps, the result is `NULL`.
const LIKE_STEPS_MAX: usize = 10_000_000;

pub fn call<'a>(
    function: Function,
    arguments: &'a [Expr],
    row: &'a [Value<'_>],
) -> Option<Value<'a>> {
    let text_at = |index: usize| arguments[index].eval(row).into_text();
    let integer_at = |index: usize| arguments[index].eval(row).as_i64();
    if function == Function::Concat {
        let mut parts = (0..arguments.len()).filter_map(text_at);
        return parts.try_fold(String::new(), |all, part| append(all, &part)).map(Value::text);
    }
    let text = text_at(0)?;
    let is_short = text.len() <= TEXT_BYTES_MAX;
    Some(match function {
        Function::Like => Value::Bool(is_like(&text, &text_at(1)?)?),
        Function::Len => Value::Int(text.chars().count() as i64),
        Function::Instr => {
            let found = text.find(&*text_at(1)?);
            Value::Int(found.map_or(0, |at| text[..at].chars().count() as i64 + 1))
        }
        Function::Upper => is_short.then(|| Value::text(text.to_uppercase()))?,
        Function::Lower => is_short.then(|| Value::text(text.to_lowercase()))?,
        Function::Trim => part_of(text, &|text| Some(text.trim()))?,
        Function::Substring => {
            let length = if arguments.len() > 2 { integer_at(2)? } else { i64::MAX };
            let from = integer_at(1)?;
            part_of(text, &|text| Some(substring(text, from, length)))?
        }
        Function::SplitPart => {
            let (separator, index) = (text_at(1).filter(|it| !it.is_empty())?, integer_at(2)?);
            let skipped = usize::try_from(index.unsigned_abs().checked_sub(1)?).ok()?;
            part_of(text, &|text| match index {
                1.. => text.split(&*separator).nth(skipped),
                _ => text.rsplit(&*separator).nth(skipped),
            })?
        }
        _ => {
            let (old, new) = (text_at(1)?, text_at(2)?);
            if old.is_empty() {
                return Some(Value::Text(text));
            }
            let mut parts = text.split(&*old);
            let first = append(String::new(), parts.next()?)?;
            Value::text(parts.try_fold(first, |all, part| append(append(all, &new)?, part))?)
        }
    })
}

/// Returns `None` if the result would be too long.
pub fn append(text: String, more: &str) -> Option<String> {
    (text.len() + more.len() <= TEXT_BYTES_MAX).then(|| text + more)
}

/// Takes a part of a text, without copying one that is borrowed.
fn part_of<'a>(text: Cow<'a, str>, take: &dyn Fn(&str) -> Option<&str>) -> Option<Value<'a>> {
    match text {
        Cow::Borrowed(text) => take(text).map(Value::text),
        Cow::Owned(text) => take(&text).map(|part| Value::text(part.to_string())),
    }
}

/// A negative position counts from the end. Position 0 lies before the first character.
fn substring(text: &str, from: i64, length: i64) -> &str {
    let start = if from < 0 { from + text.chars().count() as i64 } else { from - 1 };
    let byte_at = |chars: i64| {
        let chars = usize::try_from(chars.max(0)).unwrap_or(usize::MAX);
        text.char_indices().nth(chars).map_or(text.len(), |(at, _)| at)
    };
    &text[byte_at(start)..byte_at(start.saturating_add(length.max(0)))]
}

/// Matches a pattern in which `%` stands for any text and `_` for any character.
fn is_like(text: &str, pattern: &str) -> Option<bool> {
    let (mut text, mut pattern) = (text.chars(), pattern.chars());
    // The rest of both after the last `%`, where matching resumes after a mismatch.
    let mut retry = None;
    for _ in 0..LIKE_STEPS_MAX {
        match pattern.next() {
            Some('%') if pattern.as_str().is_empty() => return Some(true),
            Some('%') => retry = Some((text.clone(), pattern.clone())),
            wanted => match (wanted, text.next(), &mut retry) {
                (None, None, _) => return Some(true),
                (Some(wanted), Some(found), _) if wanted == found || wanted == '_' => {}
                (_, None, _) | (_, _, None) => return Some(false),
                (_, _, Some((rest, after))) => {
                    rest.next();
                    (text, pattern) = (rest.clone(), after.clone());
                }
            },
        }
    }
    None
}
