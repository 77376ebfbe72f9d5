//! Delayed requests whose response waits on several partitions, such as DeleteRecords and
//! WriteTxnMarkers.

use super::connections::Caller;
use crate::types::PartitionNumber;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

/// `R` is the response as it will be, unless something fails meanwhile; `P` is what of a request is
/// awaited in one partition.
#[derive(Debug)]
pub(super) struct Awaited<R, P> {
    next_id: u64,
    requests: BTreeMap<u64, Request<R>>,
    by_partition: BTreeMap<PartitionNumber, Vec<(u64, P)>>,
}

#[derive(Debug)]
struct Request<R> {
    caller: Caller,
    response: R,
    /// Parts that are not over.
    left: usize,
}

impl<R, P> Default for Awaited<R, P> {
    fn default() -> Awaited<R, P> {
        let (requests, by_partition) = (BTreeMap::new(), BTreeMap::new());
        Awaited { next_id: 0, requests, by_partition }
    }
}

impl<R, P: Copy> Awaited<R, P> {
    /// Adds a request that waits for at least one part; gives its id.
    pub fn add(&mut self, caller: Caller, response: R, parts: &[(PartitionNumber, P)]) -> u64 {
        let id = self.next_id;
        self.next_id += 1;
        self.requests.insert(id, Request { caller, response, left: parts.len() });
        for &(number, part) in parts {
            self.by_partition.entry(number).or_default().push((id, part));
        }
        id
    }

    /// Takes from a partition what is over, which `end` may write into the response; gives the
    /// requests that have nothing left to wait for.
    pub fn settle(
        &mut self,
        number: PartitionNumber,
        is_over: impl Fn(u64, P) -> bool,
        end: impl Fn(&mut R, P),
    ) -> Vec<(u64, Caller, R)> {
        let Some(all) = self.by_partition.get_mut(&number) else { return Vec::new() };
        let over: Vec<(u64, P)> = all.extract_if(.., |(id, part)| is_over(*id, *part)).collect();
        if all.is_empty() {
            self.by_partition.remove(&number);
        }
        let mut done = Vec::new();
        for (id, part) in over {
            let Some(request) = self.requests.get_mut(&id) else { continue };
            end(&mut request.response, part);
            request.left -= 1;
            if request.left == 0
                && let Some(Request { caller, response, .. }) = self.requests.remove(&id)
            {
                done.push((id, caller, response));
            }
        }
        done
    }

    /// The partitions in which a request waits for something.
    pub fn partitions_of(&self, id: u64) -> impl Iterator<Item = PartitionNumber> {
        let waits = move |parts: &Vec<(u64, P)>| parts.iter().any(|(one, _)| *one == id);
        let partitions = self.by_partition.iter().filter(move |(_, parts)| waits(parts));
        partitions.map(|(number, _)| *number)
    }

    pub fn drain(&mut self) -> impl Iterator<Item = Caller> + use<R, P> {
        core::mem::take(self).requests.into_values().map(|request| request.caller)
    }
}
