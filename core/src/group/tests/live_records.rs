//! The records that compaction would leave of the groups.

use super::*;
use weir_protocol::wire::consumer_offsets::ShareStateKey;

impl Groups {
    /// The live records once all polled batches are durable. Loading these, followed by later
    /// batches, restores the same groups.
    pub(super) fn live_records(&self) -> Vec<Record> {
        let overlay = self.overlay();
        let mut live = Vec::new();
        for group in self.groups.values() {
            if let Some(value) = &group.record {
                let value = Some(value.clone());
                live.push(Record { key: records::group_key(&group.id), value });
            }
            if let Some(consumer) = &group.consumer {
                let deltas = consumer.deltas();
                live.extend(deltas.iter().map(|delta| consumer.record(delta, &group.id)));
            }
            live.extend(group.all_offsets().map(|(topic, partition, committed)| {
                records::offset(&group.id, topic, partition, committed)
            }));
        }
        for (id, group) in self.shares.iter() {
            live.extend(group.is_stored.then(|| records::share_group(id, Some(group.epoch))));
            for (&(topic_id, partition), state) in &group.states {
                let key = ShareStateKey { group: id.clone(), topic_id, partition };
                live.push(records::share_state(&key, Some(state)));
            }
        }
        live.retain(|record| !overlay.contains_key(&record.key));
        let newer = overlay.into_iter().filter(|(_, value)| value.is_some());
        live.extend(newer.map(|(key, value)| Record { key, value }));
        live
    }

    /// The last records of each key among the batches that are polled and not durable.
    fn overlay(&self) -> BTreeMap<Bytes, Option<Bytes>> {
        let polled = self.outbox.in_flight().filter(|batch| batch.token < self.outbox.polled());
        let records = polled.flat_map(|batch| &batch.records);
        records.map(|record| (record.key.clone(), record.value.clone())).collect()
    }
}
