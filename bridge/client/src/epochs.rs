//! Queries about a log's history: where leader epochs end, and whether the site was restored.

use weir_net::runtime::Boxed;
use weir_protocol::restore::{RESTORE_POINT, restore_epochs};
use weir_protocol::wire::offsets::{
    OffsetForLeaderEpochRequest, OffsetForLeaderPartition, OffsetForLeaderTopic,
};

use super::error::{Error, Result};
use super::{Broker, Client, Cluster};

/// `DescribeConfigsResource.ResourceType` of a broker.
const RESOURCE_BROKER: i8 = 4;

/// The newest leader epoch of a log that is not above the requested one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EpochEnd {
    pub epoch: i32,
    /// The offset after its last record.
    pub offset: i64,
}

impl Client {
    /// Returns the end of a leader epoch (KIP-320), or `None` if it is newer than the leader's.
    pub fn epoch_end<'a>(
        &'a self,
        topic: &'a str,
        partition: i32,
        leader_epoch: i32,
    ) -> Boxed<'a, Result<Option<EpochEnd>>> {
        let partitions =
            vec![OffsetForLeaderPartition { partition, leader_epoch, ..Default::default() }];
        let topics = vec![OffsetForLeaderTopic { topic: topic.to_string(), partitions }];
        let request = OffsetForLeaderEpochRequest { topics, ..Default::default() };
        let to = Broker::Leader(topic, partition);
        self.retry_request(to, request, move |response| {
            let context = || {
                format!("requesting the end offset of epoch {leader_epoch} of {topic}-{partition}")
            };
            let answer = response.topics.into_iter().flat_map(|topic| topic.partitions).next();
            let answer = answer.ok_or_else(|| Error::malformed(context()))?;
            Error::check(answer.error_code, context)?;
            let end = EpochEnd { epoch: answer.leader_epoch, offset: answer.end_offset };
            Ok((end.offset >= 0).then_some(end))
        })
    }

    /// The first leader epoch after each restore of the site, the oldest first, as one of its
    /// gateways records them.
    pub async fn restore_epochs(&self, gateway: i32) -> Result<Vec<i32>> {
        let value = self.config(RESOURCE_BROKER, &gateway.to_string(), RESTORE_POINT).await?;
        Ok(restore_epochs(&value.unwrap_or_default()).collect())
    }

    /// Like [`Client::restore_epochs`], from the first gateway that `site` lists.
    pub async fn restores(&self, site: &Cluster) -> Result<Vec<i32>> {
        let Some(gateway) = site.brokers.keys().next() else { return Ok(Vec::new()) };
        self.restore_epochs(*gateway).await
    }

    /// The first leader epoch after the site's last restore; 0 if it has had none.
    pub async fn last_restore(&self) -> Result<i32> {
        let site = self.cluster(Some(&[])).await?;
        Ok(self.restores(&site).await?.pop().unwrap_or(0))
    }
}
