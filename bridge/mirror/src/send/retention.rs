//! Keeps the target from deleting records that the source would have kept.
//!
//! | danger | in a topic that the route creates | in any other |
//! |---|---|---|
//! | the source is compacted, and its copy expires | the copy is compacted | a risk is reported |
//! | a backlog arrives past its retention | the retention is longer | the records are counted |
//!
//! Kafka deletes a segment once its highest timestamp is older than `retention.ms`, unless the
//! topic has `LogAppendTime` (`UnifiedLog.deleteRetentionMsBreachedSegments`). Weir counts from
//! arrival.

use std::collections::HashMap;

use weir_client::{Error, NewTopic, Topic};
use weir_net::runtime::wall_ms;

use crate::context::RouteContext;
use crate::resume::feature_level::FEATURE;
use crate::send::batch_set::BatchSet;
use crate::session_end::{concerns_topic, default_if};

pub(crate) const POLICY: &str = "cleanup.policy";
pub(crate) const RETENTION: &str = "retention.ms";

const HOUR_MS: i64 = 3_600_000;
const DAY_MS: i64 = 24 * HOUR_MS;

/// The outage after which records still get the target's default retention.
const OUTAGE_MS: i64 = 90 * DAY_MS;

/// An older record is attributed to a clock that was not set.
const AGE_MS_MAX: i64 = 365 * DAY_MS;

/// Adds the configs that the copy of a source topic needs.
pub(crate) async fn configure(
    route: &RouteContext,
    source: &Topic,
    copy: &mut NewTopic,
) -> Result<(), Error> {
    let policy = route.local().topic_config(&source.name, POLICY).await.ok().flatten();
    let policy = policy.filter(|policy| policy.contains("compact"));
    if policy.as_deref() != Some("compact") && route.remote().feature(FEATURE).await?.is_none() {
        let default =
            default_if(concerns_topic, route.remote().config_of_new(copy, RETENTION).await)?;
        let firsts: Vec<_> =
            source.partitions.iter().map(|it| (source.name.clone(), it.index, 0)).collect();
        let firsts = route.local().list_offsets(&firsts).await.unwrap_or_default();
        let oldest = firsts.iter().map(|it| it.timestamp).filter(|ms| *ms > 0).min();
        let age_ms = oldest.map_or(0, |ms| (now_ms(route) - ms).clamp(0, AGE_MS_MAX));
        let longer =
            limit(default).map(|ms| ms.saturating_add(OUTAGE_MS + age_ms / DAY_MS * DAY_MS));
        copy.configs.extend(longer.map(|ms| (RETENTION.into(), ms.to_string())));
    }
    copy.configs.extend(policy.map(|policy| (POLICY.into(), policy)));
    Ok(())
}

/// Reports a copy that deletes the latest record of a key, which its source keeps.
pub(crate) async fn check_compaction(route: &RouteContext, source: &str) -> Result<(), Error> {
    let (policy, copy) =
        (route.local().topic_config(source, POLICY).await, route.target_name(source));
    let config =
        async |name| default_if(concerns_topic, route.remote().topic_config(&copy, name).await);
    let expires = policy.ok().flatten().as_deref() == Some("compact")
        && config(POLICY).await?.is_some_and(|policy| policy.contains("delete"))
        && limit(config(RETENTION).await?).is_some();
    let risk = format!(
        "{source} is compacted, but the centre deletes the records of {copy} after retention.ms, \
         also the latest of each key. Set cleanup.policy=compact there and reload"
    );
    route.set_risk(&format!("compaction {source}"), expires.then_some(risk));
    Ok(())
}

/// The retention of the target's topics, by timestamp. It is looked up when an old record is sent.
#[derive(Default)]
pub(crate) struct Retentions(HashMap<String, Option<i64>>);

impl Retentions {
    /// Counts the records of a batch set that the target keeps for less than a day, and for less
    /// than half of its retention.
    pub async fn check(&mut self, route: &RouteContext, batch_set: &BatchSet) {
        let now_ms = now_ms(route);
        for part in &batch_set.parts {
            let batches =
                part.batches.iter().map(|batch| batch.header).filter(|it| it.max_timestamp > 0);
            let ages = batches.map(|it| (now_ms - it.max_timestamp, it.records_count as u64));
            if ages.clone().all(|(age_ms, _)| age_ms < HOUR_MS) {
                continue;
            }
            let topic = batch_set.lane.topic(&route.target_name(&part.key.0));
            if !self.0.contains_key(&topic)
                && let Ok(found) = look_up(route, &topic).await
            {
                self.0.insert(topic.clone(), found);
            }
            let Some(retention_ms) = self.0.get(&topic).copied().flatten() else { continue };
            let age_ms_max = retention_ms - DAY_MS.min(retention_ms / 2);
            let count: u64 = ages.filter(|(age_ms, _)| *age_ms > age_ms_max).map(|it| it.1).sum();
            if count > 0 {
                route.handle().update(|status| status.short_lived += count);
                weir_protocol::limit_reached!(
                    "mirror {}: {count} records for {topic} are about as old as its retention.ms \
                     or older, so the centre may delete them within minutes. Raise it there",
                    route.name()
                );
            }
        }
    }
}

async fn look_up(route: &RouteContext, topic: &str) -> Result<Option<i64>, Error> {
    let config =
        async |name| default_if(concerns_topic, route.remote().topic_config(topic, name).await);
    let is_exempt = route.remote().feature(FEATURE).await?.is_some()
        || config(POLICY).await?.is_some_and(|policy| !policy.contains("delete"))
        || config("message.timestamp.type").await?.as_deref() == Some("LogAppendTime");
    Ok(if is_exempt { None } else { limit(config(RETENTION).await?) })
}

/// A retention time, unless it is unknown or unlimited.
fn limit(value: Option<String>) -> Option<i64> {
    value?.parse().ok().filter(|ms| *ms >= 0)
}

fn now_ms(route: &RouteContext) -> i64 {
    route.local().true_time().now_ms().unwrap_or_else(wall_ms)
}
