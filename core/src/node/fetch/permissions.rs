//! Ends waiting fetches whose permissions have been revoked.

use super::{Fetch, Fetches, Key, Target};
use crate::metadata::Image;
use crate::node::identity::Asking;
use crate::node::read_context::ReadContext;
use alloc::vec::Vec;
use weir_protocol::auth::Operation;
use weir_protocol::error::ErrorCode;

impl Fetches {
    /// Fails the waiting fetches whose clients are no longer authorized to read their topics.
    pub(in crate::node) fn reauthorize(&mut self, cx: &mut ReadContext<'_>) {
        let (clients, image) = (&cx.clients, cx.image);
        let is_refused = |fetch: &Fetch| {
            let asking = clients.asking(fetch.caller);
            !asking.is_administrator()
                && fetch.targets.iter().any(|target| !may_read(asking, image, target))
        };
        let refused = self.waiting.iter().filter(|(_, fetch)| is_refused(fetch));
        let refused: Vec<Key> = refused.map(|(key, _)| *key).collect();
        for fetch in &mut self.queue {
            refuse(clients.asking(fetch.caller), image, fetch);
        }
        for key in refused {
            let Some(mut fetch) = self.unpark(key) else { continue };
            refuse(cx.clients.asking(fetch.caller), cx.image, &mut fetch);
            self.read(cx, fetch);
        }
    }
}

fn may_read(asking: Asking<'_>, image: &Image, target: &Target) -> bool {
    let number = target.partition.ok();
    let topic = number.and_then(|number| image.partition_of(number)).map(|one| one.topic);
    let topic = topic.and_then(|id| image.topic_by_id(id));
    topic.is_none_or(|topic| asking.may_topic(Operation::Read, &topic.name))
}

fn refuse(asking: Asking<'_>, image: &Image, fetch: &mut Fetch) {
    for target in &mut fetch.targets {
        if !may_read(asking, image, target) {
            target.partition = Err(ErrorCode::TOPIC_AUTHORIZATION_FAILED);
        }
    }
}
