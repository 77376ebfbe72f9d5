//! Reads the sessions of all gateways for a merge, apart from the hub's own view of them.

use super::site::concurrently;
use crate::cut::Correction;
use crate::cut::contest::SiteSessions;
use crate::hub::restore::Restored;
use crate::ingest::{Kind, topics};
use crate::net::context::Context;
use crate::session::{self, RemoteSessions, Role, Seen, SessionRecord};
use futures_lite::future;
use std::cell::RefCell;
use weir_client::{Error, OwnedRecord, Topic};
use weir_net::runtime;
use weir_protocol::types::NodeId;

pub(super) struct Sessions {
    site: SiteSessions,
    /// The records in this gateway's own topic.
    own: Restored,
    /// The offset from which this gateway's own topic is read next.
    own_next: i64,
    /// Whether entries may have been merged. A later copy could hold them as its own.
    has_merged: bool,
}

impl Sessions {
    pub fn new(context: &Context, correction: Correction) -> Sessions {
        let node = context.peek().ingest().node();
        let remote = RemoteSessions::new(node, context.peek().mode().clients_roam());
        let site = SiteSessions { node, remote, copies: Default::default(), correction };
        Sessions { site, own: Restored::default(), own_next: 0, has_merged: false }
    }

    pub fn site(&self) -> &SiteSessions {
        &self.site
    }

    pub fn finish(self) -> (SiteSessions, Restored) {
        (self.site, self.own)
    }

    /// Reads the sessions in these topics to their ends.
    pub async fn read(&mut self, context: &Context, topics: &[Topic]) -> Result<(), Error> {
        let own = self.site.node;
        let sessions = RefCell::new(&mut *self);
        let nodes = topics.iter().filter_map(|topic| session::node_of(&topic.name));
        let others = nodes.filter(|node| *node != own).map(|it| read_other(&sessions, context, it));
        let (others, own) = future::zip(concurrently(others), read_own(&sessions, context)).await;
        self.has_merged = true;
        others.and(own)
    }

    fn on_record(&mut self, context: &Context, node: NodeId, record: &OwnedRecord) {
        let Some(seen) = Seen::of(record, node, runtime::now()) else { return };
        let SiteSessions { remote, copies, .. } = &mut self.site;
        if let Some(entry) = seen.entry.as_ref().filter(|entry| entry.role == Role::Holder)
            && context.peek().has_subscriber(seen.client_id)
            && copies.get(seen.client_id).is_none_or(|(rank, known)| {
                let is_news = !self.has_merged || entry.client_seen_ms > known.seen_ms;
                entry.rank() >= *rank && is_news
            })
            && let Some(copy) = SessionRecord::of(record)
        {
            copies.insert(seen.client_id.into(), (entry.rank(), copy));
        }
        remote.on_record(seen);
    }
}

async fn read_own(sessions: &RefCell<&mut Sessions>, context: &Context) -> Result<(), Error> {
    let Sessions { site: SiteSessions { node: own, .. }, own_next: from, .. } = **sessions.borrow();
    let each = |record| sessions.borrow_mut().own.session(&record, own, runtime::now());
    let next = context.client().read_to_end(&session::topic(own), 0, Some(from), each).await?;
    sessions.borrow_mut().own_next = next;
    Ok(())
}

async fn read_other(
    sessions: &RefCell<&mut Sessions>,
    context: &Context,
    node: NodeId,
) -> Result<(), Error> {
    let client = context.client();
    let name = session::topic(node);
    if sessions.borrow().site.remote.nodes().all(|known| known != node) {
        let topic = context.peek().ingest().topic(&name, 1, Kind::Compacted);
        let spec = context.peek().ingest().spec(topic);
        let found = topics::open(client, &spec).await?;
        let mut hub = context.hub();
        hub.ingest().opened(topic, &found, runtime::now());
        sessions.borrow_mut().site.remote.watch(node, hub.ingest().partition_for(topic, b""), 0);
        // Its records come through the tail when the topic has a leader again.
        if found.partitions.iter().any(|partition| partition.leader.0 < 0) {
            return Ok(());
        }
    } else if client.leader(&name, 0).await.is_err() {
        return Ok(());
    }
    let from = sessions.borrow().site.remote.read_to(node);
    let each = |record| sessions.borrow_mut().on_record(context, node, &record);
    let next = client.read_to_end(&name, 0, Some(from), each).await?;
    sessions.borrow_mut().site.remote.set_read_to(node, next);
    Ok(())
}
