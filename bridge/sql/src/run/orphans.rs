//! Removes the state and the progress of dropped queries from `__queries`.

use std::collections::BTreeSet;
use std::rc::Rc;

use super::outbox::{Failure, Outbox, Sender};
use crate::catalog::{self, Definition, Entries, PROGRESS, Progress, STATE};
use crate::store::{self, Reach};
use weir_client::{Client, OwnedRecord};
use weir_net::budget::Pool;
use weir_net::runtime::wall_ms;

/// The memory for the keys of one pass is an eighth of the pool for results, up to this.
const PASS_BYTES_MAX: usize = 64 << 20;

/// The memory of a key beside its contents.
const KEY_OVERHEAD: usize = 64;

/// The lowest live keys from one on, as many as fit.
struct Pass {
    keys: BTreeSet<Rc<[u8]>>,
    bytes_left: isize,
    /// The first key that is left for the next pass.
    end: Option<Rc<[u8]>>,
}

/// Adds tombstones to the outbox of `__queries`. If there are too many to hold, all but the last
/// are committed on the way.
pub async fn remove(
    client: &Client,
    (definitions, progress): (&Entries<Definition>, &Entries<Progress>),
    (sender, own): (&mut Sender, &mut Outbox),
) -> Result<(), Failure> {
    // A definition of a newer release may be that of any id.
    let may_be_used = |key: &String| {
        definitions.values().any(Option::is_none)
            || catalog::queries(definitions)
                .any(|(_, query)| key.starts_with(&query.progress_key()))
    };
    let orphans: Vec<&String> = progress.keys().filter(|key| !may_be_used(key)).collect();
    let ids: Vec<_> = orphans.iter().filter_map(|key| u64::from_str_radix(key, 16).ok()).collect();
    let (budget, mut next) = (client.budget(), (!ids.is_empty()).then(|| Rc::<[u8]>::from([])));
    let pass_bytes = (budget.capacity(Pool::Work) / 8).min(PASS_BYTES_MAX);
    while let Some(from) = next {
        // Dropping a query must free its space even while memory is short.
        let mut memory = budget.empty(Pool::Work);
        memory.force_resize(2 * pass_bytes);
        let mut pass = Pass { keys: BTreeSet::new(), bytes_left: pass_bytes as isize, end: None };
        let mut collect = |record: OwnedRecord| {
            let key = record.key.unwrap_or_default();
            if *key >= *from && ids.iter().any(|id| key.starts_with(&id.to_be_bytes())) {
                pass.apply(&key, record.value.is_some());
            }
        };
        store::read(&client.budgeted(), (STATE, 0), Reach::Complete, &mut collect).await?;
        for key in pass.keys {
            own.push_to(STATE as usize, wall_ms(), (Some(&key), None), &[]);
        }
        next = pass.end;
        if next.is_some() && own.bytes() > 0 {
            sender.send(&mut [&mut *own]).await?;
            sender.commit().await?;
        }
    }
    for key in orphans {
        own.push_to(PROGRESS as usize, wall_ms(), (Some(key.as_bytes()), None), &[]);
    }
    Ok(())
}

impl Pass {
    fn apply(&mut self, key: &[u8], is_live: bool) {
        let size = |key: &[u8]| (key.len() + KEY_OVERHEAD) as isize;
        if !is_live && self.keys.remove(key) {
            self.bytes_left += size(key);
        }
        if is_live
            && self.end.as_deref().is_none_or(|end| key < end)
            && self.keys.insert(key.into())
        {
            self.bytes_left -= size(key);
        }
        while self.bytes_left < 0
            && self.keys.len() > 1
            && let Some(last) = self.keys.pop_last()
        {
            self.bytes_left += size(&last);
            self.end = Some(last);
        }
    }
}

#[cfg(test)]
mod tests {
    use weir_protocol::rng::Rng;

    use super::*;

    #[test]
    fn passes_of_bounded_size_find_each_live_key_once() {
        for seed in 0..20 {
            let mut rng = Rng::new(seed);
            let log: Vec<_> = (0..300).map(|_| (rng.below(60) as u8, rng.below(3) > 0)).collect();
            let is_live = |key: &u8| log.iter().rfind(|it| it.0 == *key).is_some_and(|it| it.1);
            let (mut found, mut next) = (Vec::new(), Some(0));
            while let Some(from) = next {
                let mut pass = Pass { keys: BTreeSet::new(), bytes_left: 500, end: None };
                for (key, is_live) in log.iter().filter(|(key, _)| *key >= from) {
                    pass.apply(&[*key], *is_live);
                    assert!(pass.keys.len() <= 500 / KEY_OVERHEAD, "seed {seed}");
                }
                found.extend(pass.keys.iter().map(|key| key[0]));
                next = pass.end.map(|end| end[0]);
            }
            assert_eq!(found, (0..60).filter(is_live).collect::<Vec<u8>>(), "seed {seed}");
        }
    }
}
