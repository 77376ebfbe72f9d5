//! Makes retention wait for the downlinks, and reports them as stuck if they stall.
//!
//! It goes by the stored positions of the [feeds], which every gateway of a site knows. It is a
//! task of its own, because a feed that cannot copy its records may wait for a long time.

use super::copier::Purpose;
use super::feeds;
use crate::net::context::Context;
use crate::rules::matches_pattern;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;
use weir_client::{
    Client, Error, Follower, FollowerKind, LocalNode, Place, STUCK_AFTER, Settings, Topic,
    hold_from,
};
use weir_net::runtime;
use weir_protocol::client_ids::SINK_CLIENT_ID;
use weir_protocol::holds::Holds;

const INTERVAL: Duration = Duration::from_secs(2);
const NAME: &str = "all downlinks";

/// Holds all records until [`watch`] has reported, or ends the holds if there is no downlink.
pub(crate) fn reset_holds(node: &dyn LocalNode, has_downlinks: bool) {
    let routes = Vec::from_iter(has_downlinks.then(|| hold_from(NAME, &[], &|_, _| 0)));
    node.hold(FollowerKind::Downlinks, Holds { routes, ..Holds::default() });
}

pub(crate) async fn watch(context: Rc<Context>) {
    let has_downlinks = || !context.peek().delivery().downlinks().is_empty();
    loop {
        if has_downlinks() {
            measure(&context, has_downlinks).await;
        }
        reset_holds(&*context.store().0, false);
        context.peek().counters().lock().downlink_stuck = false;
        context.next_reload().await;
    }
}

async fn measure(context: &Context, has_downlinks: impl Fn() -> bool) {
    // The node flushes its log for a request for offsets, unless that is from a mirror or a sink.
    let client_id = SINK_CLIENT_ID.into();
    let client = Client::new(Settings { client_id, ..context.client().settings().clone() });
    let mut follower = Follower::new(runtime::now());
    while has_downlinks() {
        match report(context, &client).await {
            Ok(places) => _ = follower.observe(places, runtime::now()),
            Err(error) => log::debug!("mqtt: measuring the downlinks: {error}"),
        }
        let is_stuck = runtime::elapsed(follower.stalled_from(Duration::ZERO)) >= STUCK_AFTER;
        context.peek().counters().lock().downlink_stuck = is_stuck;
        runtime::tick(INTERVAL).await;
    }
}

/// Reports the holds, and returns the places in the partitions that this gateway copies.
async fn report(
    context: &Context,
    client: &Client,
) -> Result<BTreeMap<(String, i32), Place>, Error> {
    let all = client.cluster(None).await?.topics;
    let mut topics: Vec<&Topic> = all.iter().collect();
    topics.retain(|topic| context.peek().delivery().downlinks().of(&topic.name).is_some());
    let position = |topic: &Topic, index: i32| {
        let mut hub = context.peek();
        let stored = hub.notices().positions().get(&feeds::key(Purpose::Downlink, &topic.name));
        let stored = stored.filter(|stored| stored.topic_id == topic.id.0);
        stored.and_then(|it| it.partitions.get(index as usize)).map_or(0, |cursor| cursor.next)
    };
    client.hold(FollowerKind::Downlinks, &all, vec![hold_from(NAME, &topics, &position)]);
    topics.retain(|it| context.peek().notices().reads_downlink(|by| matches_pattern(by, &it.name)));
    Ok(client.places(&topics, &position).await)
}
