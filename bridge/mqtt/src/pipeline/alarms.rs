//! Sends the commands of [alarms that run alone](crate::cut::tasks::alarms).

use super::{Pipeline, with_publish};
use crate::delivery::{Message, copied, entry};
use crate::ingest::AckToken;
use weir_client::headers::DOWNLINK_FROM;

impl Pipeline<'_> {
    /// Delivers and retains a command during a cut. Its entry lists the connected receivers, since
    /// a clean session leaves no other trace.
    pub fn command_alone(&mut self, message: Message, dating: Option<&str>) {
        let from = copied((message.stored_in.unwrap_or_default(), 0), -1);
        let time = message.time.clamp(0, self.outputs.clock.wall_ms.max(0));
        let copy = with_publish(&message, |it| {
            let origin = Some((DOWNLINK_FROM, from.as_str()));
            (message.retain && self.may_retain(message.topic, it.publish))
                .then(|| self.retain((message.topic, it), origin, AckToken::Untracked, time))
        });
        let (entry, mut receivers) = self.delivery.publish_alone(message, &mut self.outputs);
        self.delivery.add_connected(message.topic, &mut receivers);
        let mut headers = vec![(DOWNLINK_FROM, Some(from.as_bytes()))];
        headers.extend(dating.map(super::store::clock_header));
        self.push_local_entry((entry, receivers), &headers, copy, AckToken::Untracked);
        self.ingest.hurry_unnamed();
    }

    /// Logs a command in the site. It is not retained: the site's own results are.
    pub fn command_in_site(&mut self, message: Message) {
        self.push_entry((&entry::encode(&message), &[]), None, AckToken::Untracked);
        self.ingest.hurry_unnamed();
    }
}
