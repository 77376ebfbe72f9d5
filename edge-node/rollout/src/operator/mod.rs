//! The operator's side: a Kafka client without state, like the rest of `weir fleet`.
//!
//! A [`Plan`] chooses the sites and shows the difference. Signing it gives a [`Rollout`], which
//! sends one wave after another and follows the sites' reports.

mod answers;
mod approved;
mod asking;
mod content;
mod difference;
mod history;
mod issuer;
mod keys;
mod mailbox;
mod plan;
mod results;
mod rollout;
mod sign;
mod soak;
mod waves;

pub use answers::{Answer, Answers};
pub use approved::{Approved, Pin};
pub use asking::{Asking, Progress, ask, asked_sites, collect};
pub use content::Content;
pub use history::{Entry, history, mark_waiting};
pub use issuer::{Candidate, Issued, Issuer};
pub use keys::{mark_unready, publish_keys};
pub use mailbox::add_new_cards;
pub use plan::Plan;
pub use results::results;
pub use rollout::{Notice, Rollout, SiteResult, Summary};
pub use sign::Signer;
pub use waves::Waves;

use crate::order::PARTITIONS;
use weir_admin::Result;
use weir_admin::fleet::FleetSite;
use weir_client::reserved::{
    FLEET_ANSWERS, FLEET_ORDERS, FLEET_RELEASES, FLEET_REQUESTS, FLEET_RESULTS,
};
use weir_client::{Broker, Client, NewTopic};

/// Each topic with its partitions and its retention: forever, or 90, 30, 30 and 7 days.
const TOPICS: [(&str, i32, &str); 5] = [
    (FLEET_ORDERS, PARTITIONS, "-1"),
    (FLEET_RELEASES, 1, "7776000000"),
    (FLEET_RESULTS, 1, "2592000000"),
    (FLEET_ANSWERS, 1, "2592000000"),
    (FLEET_REQUESTS, 1, "604800000"),
];

/// Keeps a holder of the enrolment login from filling the centre.
const REQUEST_LIMITS: [(&str, &str); 3] =
    [("max.message.bytes", "4096"), ("retention.bytes", "8388608"), ("segment.bytes", "2097152")];

/// Creates the topics that are missing, and returns their names.
pub async fn init(client: &Client, dry_run: bool) -> Result<Vec<&'static str>> {
    let mut created = Vec::new();
    for (name, partitions, retention_ms) in TOPICS {
        if client.find_topic(name).await?.is_some() {
            continue;
        }
        created.push(name);
        let mut configs = vec![
            ("cleanup.policy", "delete"),
            ("message.timestamp.type", "LogAppendTime"),
            ("retention.ms", retention_ms),
        ];
        configs.extend(REQUEST_LIMITS.into_iter().filter(|_| name == FLEET_REQUESTS));
        if !dry_run {
            // Event Hubs Standard keeps records for at most seven days
            // (Azure/azure-event-hubs-for-kafka#241).
            let topic = NewTopic::new(name, partitions, &configs);
            let optional =
                ["segment.bytes", "retention.ms", "retention.bytes", "max.message.bytes"];
            client.ensure_topic_or_without(&topic, &optional).await?;
            client.await_topic(Broker::Any, name).await?;
        }
    }
    if !dry_run {
        warn_of_deletion(client).await;
    }
    Ok(created)
}

/// Whether a site runs release 0.4, which knows no standing orders, intended differences or
/// questions.
fn is_old(site: &FleetSite) -> bool {
    site.report.as_ref().is_some_and(|report| !report.assessed)
}

/// Says what it costs if the centre deletes orders.
async fn warn_of_deletion(client: &Client) {
    for (config, wanted) in [("cleanup.policy", "delete"), ("retention.ms", "-1")] {
        let value = client.topic_config(FLEET_ORDERS, config).await.ok().flatten();
        if let Some(value) = value.filter(|value| value != wanted) {
            log::warn!(
                "{FLEET_ORDERS} has {config}={value:.40}, so offline sites may miss orders, and \
                 new cards too. Set {config}={wanted}, or apply your files again when `weir fleet` \
                 shows ORDERS BLOCKED"
            );
        }
    }
}
