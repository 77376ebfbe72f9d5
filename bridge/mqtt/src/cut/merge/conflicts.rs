//! Keeps the past from overriding the present, in both directions.
//!
//! Messages are compared by the site's clock within their [sequences](Message::sequences). A local
//! entry is not merged if the site has a newer one, and a subscriber that has received a local
//! entry gets no older one from the site. A will is also older than anything that its client has
//! published since.

use super::has_room;
use crate::cut::hash;
use crate::delivery::{Heard, Message, Safeguard};
use std::collections::HashMap;
use std::ops::Range;

/// The number of local entries that are remembered for a sequence in which a client has alternated
/// between both sides.
const STEPS_MAX: usize = 64;

#[derive(Debug, Default)]
pub(crate) struct Conflicts {
    /// The times of the site's first and last entry, by sequence or by the hash of a publisher.
    site: HashMap<u64, (i64, i64)>,
    /// The local entries of the sequences among these.
    local: HashMap<u64, Overtaking>,
    /// The offsets of the site's entries for publishes that both sides have, by their identities.
    twins: HashMap<u64, i64>,
    /// The local and the site's offset of each such publish.
    repeated: Vec<(i64, i64)>,
}

#[derive(Debug, Default)]
struct Overtaking {
    /// The offsets and times of the local entries that overtake further entries of the site.
    steps: Vec<(i64, i64)>,
    last_ms: i64,
}

fn of_publisher(message: &Message) -> u64 {
    hash(&[message.publisher.as_bytes(), b"", b""])
}

impl Conflicts {
    /// Notes an entry of the site. `twin` is its identity if the local log has that publish too.
    pub fn site(&mut self, message: &Message, offset: i64, twin: Option<u64>) {
        self.twins.extend(twin.map(|identity| (identity, offset)));
        for sequence in message.sequences().chain([of_publisher(message)]) {
            if let Some((first, last)) = self.site.get_mut(&sequence) {
                (*first, *last) = (message.time.min(*first), message.time.max(*last));
            } else if has_room(self.site.len()) {
                self.site.insert(sequence, (message.time, message.time));
            }
        }
    }

    /// Notes a local entry, and returns whether the site has a newer one. `twin` is the identity
    /// under which the site has the same publish.
    pub fn local(
        &mut self,
        message: &Message,
        offset: i64,
        twin: Option<u64>,
        is_will: bool,
    ) -> bool {
        if !Safeguard::Conflicts.holds() {
            return false;
        }
        let site_offset = twin.and_then(|identity| self.twins.get(&identity));
        self.repeated.extend(site_offset.map(|site_offset| (offset, *site_offset)));
        let mut is_superseded = false;
        for sequence in message.sequences().chain(is_will.then(|| of_publisher(message))) {
            let Some((first, last)) = self.site.get(&sequence).copied() else { continue };
            let Overtaking { steps, last_ms } = self.local.entry(sequence).or_default();
            // A restart can backdate a will to before its client's last message.
            *last_ms = message.time.max(*last_ms);
            is_superseded |= last > *last_ms;
            if *last_ms >= first && steps.last().is_none_or(|(_, time)| *time < last) {
                match steps.get_mut(STEPS_MAX - 1) {
                    Some((_, time)) => *time = *last_ms,
                    None => steps.push((offset, *last_ms)),
                }
            }
        }
        is_superseded
    }

    /// Notes that a local entry is in the site's log at another offset.
    pub fn repeated(&mut self, local: i64, site: i64) {
        self.repeated.push((local, site));
    }

    /// Notes an entry of the site that no subscriber gets, because a newer one has overtaken it.
    pub fn overtaken(&mut self, site: i64) {
        self.repeated.push((i64::MIN, site));
    }

    /// Describes a subscriber that has received the entries of a cut before `unsure`. It gets those
    /// in that range again, but it may have had them, so it gets no older ones either.
    pub fn heard(&self, cut: u64, unsure: Range<i64>) -> Heard {
        let below = unsure.start;
        // The site's entry may be the only way in which a publish that both sides have reaches it.
        let overtakes = |offset: &i64| {
            *offset < below
                || unsure.contains(offset) && self.repeated.iter().all(|it| it.0 != *offset)
        };
        let newest = self.local.iter().filter_map(|(sequence, local)| {
            Some((*sequence, local.steps.iter().rfind(|(offset, _)| overtakes(offset))?.1))
        });
        let mut newest: Vec<_> = newest.collect();
        newest.sort_unstable();
        let mut repeated: Vec<Range<i64>> = Vec::new();
        for (_, offset) in self.repeated.iter().filter(|(local, _)| *local < below) {
            match repeated.last_mut().filter(|last| last.end == *offset) {
                Some(last) => last.end += 1,
                None => repeated.push(*offset..offset + 1),
            }
        }
        Heard { cut, below, until: 0, newest, repeated }
    }
}
