//! Decides where a route starts in each topic. That needs only the source, because the link may be
//! down for a topic's entire lifetime.
//!
//! | the topic | starts |
//! |---|---|
//! | is newer than the route's pattern | at offset 0 |
//! | was given up by a route that had not sent it | no later than where that route started |
//! | any other | as `start` says, unless the [handover](crate::resume::handover) finds a position |

use weir_client::{Edge, Error, ErrorKind, Result, StartAt, Topic, TopicFilter};
use weir_protocol::error::ErrorCode;

use crate::context::RouteContext;
use crate::resume::discover::STANDBY;
use crate::status::backlog::{mirrored_topics, offsets};
use crate::store::{AllRecords, PartitionProgress, TopicRecord, ids_differ};

/// Gives each of a route's topics a record, so that its start outlasts an edit of the routes.
pub(crate) async fn note(route: &RouteContext, topics: &[Topic]) -> Result<()> {
    let store = route.store();
    if store.route().patterns != route.settings().topics {
        note_older(route, topics).await?;
    }
    for topic in topics {
        if store.topic(&topic.name).is_none_or(|it| it.partitions.is_empty() && it.is_unsent()) {
            let record = TopicRecord { source_id: topic.id, ..TopicRecord::default() };
            store.set_topic(&topic.name, record);
        }
    }
    Ok(())
}

/// Saves the topics that have appeared since the route last looked. Edits take effect after a stop.
pub(crate) async fn save_at_stop(route: &RouteContext) -> Result<()> {
    // The cancelled session may have left a long-polling fetch on the connection.
    route.local().reset();
    let role = STANDBY.check(route.local()).await?;
    if role.is_first {
        route.store().refresh().await?;
        note(route, &mirrored_topics(route.filter(), role.cluster)).await?;
        if route.store().has_unsaved() {
            route.store().save().await?;
        }
    }
    Ok(())
}

/// Notes the topics that predate the route's patterns.
async fn note_older(route: &RouteContext, topics: &[Topic]) -> Result<()> {
    let (store, mut own) = (route.store(), route.store().route());
    let before = TopicFilter::new(&own.patterns).unwrap_or_default();
    let is_new = |it: &&Topic| store.topic(&it.name).is_none() && !before.matches(&it.name);
    let topics: Vec<Topic> = topics.iter().filter(is_new).cloned().collect();
    let all = if topics.is_empty() { None } else { store.read_all().await? }.unwrap_or_default();
    let edge = if route.settings().start == StartAt::Latest { Edge::Stable } else { Edge::Start };
    let mut found = offsets(route.local(), &topics, edge).await;
    // Always mirror the table from its start, or an existing backlog could not be thinned.
    let table = route.settings().thin.as_ref().map(|thin| &thin.table);
    if let Some(table) = topics.iter().find(|topic| Some(&topic.name) == table) {
        found.extend(offsets(route.local(), std::slice::from_ref(table), Edge::Start).await);
    }
    let count: usize = topics.iter().map(|topic| topic.partitions.len()).sum();
    if found.len() < count && route.is_starting() {
        let code = ErrorKind::Code(ErrorCode::LEADER_NOT_AVAILABLE);
        return Err(Error::new(code, "listing the start offsets of the topics"));
    }
    for topic in topics {
        let earlier = predecessor(route, &all, &topic);
        let stored = |index: i32| {
            let start = found.get(&(topic.name.clone(), index)).copied().unwrap_or(0);
            let (mut position, mut first) = (start, start);
            if let Some(earlier) = &earlier {
                position = earlier.progress(index).oldest_unsent().min(start);
                if earlier.is_unsent() {
                    first =
                        earlier.partitions.get(index as usize).map_or(0, |it| it.first.min(start));
                }
            }
            PartitionProgress { position, first, ..PartitionProgress::default() }
        };
        let record = TopicRecord {
            source_id: topic.id,
            predates_route: true,
            partitions: topic.partitions.iter().map(|partition| stored(partition.index)).collect(),
            ..TopicRecord::default()
        };
        store.set_topic(&topic.name, record);
    }
    own.patterns = route.settings().topics.clone();
    store.set_route(own);
    route.save().await;
    Ok(())
}

/// Returns the record of a route that has given up a topic, and takes it if nothing was sent. One
/// that has sent is left to the handover, since only the target can tell whether it is the same
/// centre. Until then, a position before the first offset makes retention spare the backlog.
fn predecessor(route: &RouteContext, all: &AllRecords, topic: &Topic) -> Option<TopicRecord> {
    let would_skip_backlog = |record: &TopicRecord| {
        route.settings().start == StartAt::Latest
            && record.placement.topic == route.target_name(&topic.name)
    };
    let ((name, _), record) = all.topics.iter().find(|((name, rest), record)| {
        *rest == topic.name
            && route.other(name, rest).is_none()
            && (record.is_unsent() || would_skip_backlog(record))
    })?;
    if record.is_unsent() {
        route.store().take_topic(name, &topic.name);
    }
    let is_recreated = ids_differ(record.source_id, topic.id);
    Some(if is_recreated { TopicRecord::default() } else { record.clone() })
}
