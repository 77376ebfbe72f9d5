//! Keeps the most recently used schemas in parsed form, for decoding records.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};

use crate::format::{Invalid, Schema};
use crate::lock;
use crate::state::Resolved;

const SCHEMAS_MAX: usize = 32;
/// The total text of the cached schemas. A parsed schema takes several times as much. The most
/// recent one is kept whatever its size.
const TEXT_BYTES_MAX: usize = 256 << 10;

type Parsed = Result<Arc<Schema>, Invalid>;

/// The most recently used entry is first. Failures are cached, too.
#[derive(Default)]
pub struct Cache(Mutex<VecDeque<(Resolved, Parsed)>>);

impl Cache {
    pub fn parse(&self, resolved: Resolved) -> Parsed {
        let mut entries = lock(&self.0);
        let index = entries.iter().position(|(cached, _)| cached.id == resolved.id);
        if let Some((cached, parsed)) = index.and_then(|index| entries.remove(index))
            && is_same(&cached, &resolved)
        {
            entries.push_front((cached, parsed.clone()));
            return parsed;
        }
        drop(entries);
        let parsed = resolved.parse().map(Arc::new);
        let mut entries = lock(&self.0);
        entries.push_front((resolved, parsed.clone()));
        let mut bytes = 0;
        let fitting = entries.iter().take(SCHEMAS_MAX).take_while(|(cached, _)| {
            bytes += text_bytes(cached);
            bytes <= TEXT_BYTES_MAX
        });
        let count = fitting.count().max(1);
        entries.truncate(count);
        parsed
    }
}

/// Compares without reading the texts. Equal schemas that were loaded twice count as different.
pub fn is_same(one: &Resolved, other: &Resolved) -> bool {
    let mut imports = one.imports.iter().zip(&other.imports);
    one.id == other.id
        && Arc::ptr_eq(&one.definition, &other.definition)
        && one.imports.len() == other.imports.len()
        && imports.all(|((_, one), (_, other))| Arc::ptr_eq(one, other))
}

fn text_bytes(resolved: &Resolved) -> usize {
    let imports = resolved.imports.iter().map(|(_, import)| import.text.len());
    resolved.definition.text.len() + imports.sum::<usize>()
}
