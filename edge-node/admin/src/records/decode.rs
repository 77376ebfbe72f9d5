//! Decodes keys and values in Confluent's wire format (a zero byte, a schema id of four bytes, the
//! data) to JSON. Anything that cannot be decoded is left as it is.

use super::memory::{FREE_BYTES, ensure, with_memory};
use crate::Result;
use std::borrow::Cow;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};
use weir_net::budget::{Budget, Pool, Reservation, Shortage};
use weir_net::runtime::LocalBoxed;
use weir_protocol::small::SmallMap;
use weir_schema::format::{Schema, split_id};
use weir_value::json::plain;

const SCHEMAS_MAX: usize = 256;
/// The schemas of one decoder take about this part of the memory for state.
const STATE_SHARES: usize = 8;

/// Other binary data may also start with a zero byte. Only this many lookups may fail in a period,
/// because each can cost a request to the centre.
const MISSES_MAX: usize = 32;
const MISSES_PERIOD: Duration = Duration::from_secs(30);

/// The schema with an id, if there is one. An error means that memory is short, and ends the read.
pub type Lookup = LocalBoxed<'static, Result<Option<Arc<Schema>>>>;

/// The default decodes nothing.
#[derive(Default)]
pub struct Decoder {
    lookup: Option<Rc<dyn Fn(u32) -> Lookup>>,
    budget: Budget,
    schemas: SmallMap<u32, Arc<Schema>>,
    /// The ids without a schema, and when each was looked up.
    misses: SmallMap<u32, Instant>,
}

/// A value as JSON.
pub(crate) struct Decoded {
    pub json: String,
    pub schema_id: u32,
    _memory: Reservation,
}

/// The key and the value of a record as JSON, with their schema ids, where they could be decoded.
#[derive(Default)]
pub struct Texts {
    /// With the marks of their types.
    pub typed: [Option<String>; 2],
    /// Without the marks, where there are any.
    plain: [Option<String>; 2],
    pub ids: [Option<u32>; 2],
}

/// A record's key and value.
type Parts<'a> = [Option<&'a [u8]>; 2];

impl Decoder {
    /// Creates a decoder that reserves its memory in `budget`.
    pub fn within(budget: Budget, lookup: impl Fn(u32) -> Lookup + 'static) -> Decoder {
        Decoder { lookup: Some(Rc::new(lookup)), budget, ..Decoder::default() }
    }

    /// Decodes a value of which only a part is shown, so one that could never fit into the memory
    /// is left as it is.
    pub(crate) async fn value(&mut self, value: Option<&[u8]>) -> Result<Option<Decoded>> {
        if !self.applies_to([None, value]) {
            return Ok(None);
        }
        self.look_up([None, value]).await?;
        let mut memory = self.budget.empty(Pool::Work);
        match with_memory((&self.budget, &mut memory), |it| self.texts([None, value], it)).await {
            Ok(Texts { typed: [_, typed], plain: [_, plain], ids: [_, id] }) => Ok(plain
                .or(typed)
                .zip(id)
                .map(|(json, schema_id)| Decoded { json, schema_id, _memory: memory })),
            Err(shortage) if shortage.is_permanent => Ok(None),
            Err(shortage) => Err(shortage.into()),
        }
    }

    pub(super) fn is_off(&self) -> bool {
        self.lookup.is_none()
    }

    /// Whether a key or value may be encoded. Most are not, and need no further work.
    pub(super) fn applies_to(&self, [key, value]: Parts<'_>) -> bool {
        self.lookup.is_some() && (matches!(key, Some([0, ..])) || matches!(value, Some([0, ..])))
    }

    pub(super) async fn look_up(&mut self, parts: Parts<'_>) -> Result<()> {
        if self.missing_id(parts).is_some() && self.is_full() {
            self.schemas.clear();
        }
        let mut has_released = false;
        while let Some((id, lookup)) = self.missing_id(parts).zip(self.lookup.clone()) {
            self.misses.retain(|_, at| at.elapsed() < MISSES_PERIOD);
            match lookup(id).await {
                Ok(Some(schema)) => _ = self.schemas.insert(id, schema),
                Ok(None) => _ = self.misses.insert(id, Instant::now()),
                Err(error) if std::mem::replace(&mut has_released, true) => return Err(error),
                Err(_) => self.schemas.clear(),
            }
        }
        Ok(())
    }

    /// Grows `memory` as far as decoding needs.
    pub(super) fn texts(
        &self,
        parts: Parts<'_>,
        memory: &mut Reservation,
    ) -> std::result::Result<Texts, Shortage> {
        let mut texts = Texts::default();
        for (index, part) in parts.into_iter().enumerate() {
            let Some((id, body)) = part.and_then(split_id) else { continue };
            let Some(schema) = self.schemas.get(&id) else { continue };
            let mut bytes_max = (FREE_BYTES / 4).max(body.len() + body.len() / 2);
            texts.typed[index] = loop {
                ensure(memory, texts.bytes().saturating_add(bytes_max.saturating_mul(2)))?;
                match schema.decode_typed(body, bytes_max) {
                    Ok(None) => bytes_max = bytes_max.saturating_mul(2),
                    decoded => break decoded.ok().flatten(),
                }
            };
            if let Some(Cow::Owned(json)) = texts.typed[index].as_deref().map(plain) {
                texts.plain[index] = Some(json);
            }
            texts.ids[index] = texts.typed[index].is_some().then_some(id);
        }
        Ok(texts)
    }

    fn is_full(&self) -> bool {
        let bytes: usize = self.schemas.values().map(|schema| schema.reserved_bytes()).sum();
        self.schemas.len() >= SCHEMAS_MAX
            || bytes > self.budget.capacity(Pool::State) / STATE_SHARES
    }

    fn missing_id(&self, parts: Parts<'_>) -> Option<u32> {
        self.lookup.as_ref()?;
        let is_recent = |at: &Instant| at.elapsed() < MISSES_PERIOD;
        let ids = parts.into_iter().filter_map(|it| Some(split_id(it?)?.0));
        let mut ids = ids.filter(|id| !self.schemas.contains_key(id));
        let id = ids.find(|id| !self.misses.get(id).is_some_and(is_recent))?;
        (self.misses.len() < MISSES_MAX || !self.misses.values().all(is_recent)).then_some(id)
    }
}

impl Texts {
    pub(super) fn bytes(&self) -> usize {
        self.typed.iter().chain(&self.plain).flatten().map(String::capacity).sum()
    }

    /// The key (0) or the value (1) as standard JSON.
    pub(super) fn json(&self, index: usize) -> Option<&[u8]> {
        self.plain[index].as_ref().or(self.typed[index].as_ref()).map(String::as_bytes)
    }
}
