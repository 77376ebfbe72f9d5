//! Looks up the facts that a decision asks for, at the source and at the target.

use weir_client::{
    EpochEnd, Error, ErrorKind, FetchFrom, FetchLimits, LATEST, Partition, RecordCursor, Topic,
};

use crate::context::RouteContext;
use crate::origin::Origin;
use crate::placement::Confirmed;
use crate::progress::Lane;
use crate::resume::decide::{Decided, Finding, Findings, Probe, Stretch};
use crate::resume::recover::{Search, Sender};
use crate::session_end::{SessionEnd, concerns_topic, default_if, is_refusal};

type Probed = Result<Option<Finding>, Error>;

/// Runs the probes for one source partition.
pub(crate) struct Prober<'a> {
    route: &'a RouteContext,
    topic: &'a Topic,
    partition: &'a Partition,
    /// The `weir.cluster` header of the route's records.
    cluster: &'a str,
}

impl<'a> Prober<'a> {
    pub fn new(
        route: &'a RouteContext,
        (topic, partition): (&'a Topic, &'a Partition),
        cluster: &'a str,
    ) -> Prober<'a> {
        Prober { route, topic, partition, cluster }
    }

    /// Makes a decision, with as many probes as it needs.
    pub async fn decide<T>(
        &self,
        decide: impl Fn(&Findings) -> Decided<T>,
    ) -> Result<T, SessionEnd> {
        let mut findings = Findings::new(self.route.restores());
        loop {
            match decide(&findings) {
                Ok(decision) => return Ok(decision),
                Err(probe) => findings.add(probe, Box::pin(self.probe(probe)).await?),
            }
        }
    }

    /// Returns the end of a leader epoch at the source. `None` if the source does not support the
    /// request, or if the partition has no leader, which must not block the others for long.
    pub async fn epoch_end(&self, epoch: i32) -> Result<Option<EpochEnd>, SessionEnd> {
        if self.partition.leader < 0 && !self.route.is_starting() {
            return Ok(None);
        }
        match self.route.local().epoch_end(&self.topic.name, self.partition.index, epoch).await {
            Err(error) if error.kind == ErrorKind::Unsupported => Ok(None),
            result => result.map_err(SessionEnd::Source),
        }
    }

    async fn probe(&self, probe: Probe) -> Result<Vec<Finding>, SessionEnd> {
        let (name, index) = (&self.topic.name, self.partition.index);
        let source = self.route.local();
        let found = match probe {
            // Most routes have no backfill topic, and the client would wait for it to appear.
            Probe::TargetEndIfAny(Lane::Backfill, _)
            | Probe::LastOfSite(Lane::Backfill, _)
            | Probe::LastSent { lane: Lane::Backfill, .. }
                if !self.has_backfill_topic().await? =>
            {
                Ok(None)
            }
            Probe::SourceStart if self.partition.leader < 0 => Ok(None),
            Probe::SourceStart => {
                Ok(Some(source.log_start(name, index).await.map_err(SessionEnd::Source)?.into()))
            }
            Probe::SourceEnd => Ok(source.log_end(name, index).await.ok().map(Into::into)),
            Probe::SourceHas { offset, timestamp } => {
                let has = self.source_has(offset, timestamp).await.map_err(SessionEnd::Source)?;
                Ok(has.then(|| offset.into()))
            }
            Probe::EpochEnd(epoch) => Ok(self.epoch_end(epoch).await?.map(|it| it.offset.into())),
            Probe::TargetEnd(partition) => self.target_end(Lane::Live, partition).await,
            Probe::TargetEndIfAny(lane, partition) => {
                default_if(concerns_topic, self.target_end(lane, partition).await)
            }
            Probe::LastSent { lane: Lane::Live, from, after } => {
                self.last_sent(Lane::Live, from, after).await
            }
            Probe::LastSent { lane, from, after } => {
                default_if(concerns_topic, self.last_sent(lane, from, after).await)
            }
            Probe::Loss(Confirmed { partition, target_next, .. }) => {
                let search = self.search_in((Lane::Live, partition), Sender::Site);
                default_if(is_refusal, search.loss(target_next).await)
            }
            Probe::LastOfSite(lane, partition) => {
                let search = self.search_in((lane, partition), Sender::Site);
                let end = async {
                    // A transaction that a restore has reopened must not pass for a lost backlog.
                    if lane == Lane::Backfill {
                        search.stable_range(i64::MAX).await?;
                    }
                    search.end().await
                };
                default_if(concerns_topic, end.await)
            }
            Probe::Record(Confirmed { partition, target_next, .. }) => {
                let search = self.search_in((Lane::Live, partition), Sender::Site);
                default_if(is_refusal, search.record(target_next).await)
            }
            Probe::Runs(Stretch { after, until, is_own }) => {
                let sender = if is_own { self.own_sender() } else { Sender::Site };
                let search = self.search_in((Lane::Live, after.partition), sender);
                let runs = search.runs(after.target_next, after.position..until).await;
                return default_if(concerns_topic, runs).map_err(SessionEnd::Target);
            }
            Probe::BeforeRecreation(from) => {
                self.search(Lane::Live, Sender::Identity(None)).before_recreation(from).await
            }
        };
        found.map(Vec::from_iter).map_err(SessionEnd::Target)
    }

    async fn has_backfill_topic(&self) -> Result<bool, SessionEnd> {
        let name = Lane::Backfill.topic(&self.route.target_name(&self.topic.name));
        let found = default_if(concerns_topic, self.route.remote().find_topic(&name).await);
        Ok(found.map_err(SessionEnd::Target)?.is_some())
    }

    /// A record that retention or compaction has deleted counts as the same.
    async fn source_has(&self, offset: i64, timestamp: i64) -> Result<bool, Error> {
        let (source, index) = (self.route.local(), self.partition.index);
        let from = FetchFrom::new(&self.topic.name, index, offset);
        let cursor = RecordCursor::fetch_with_retries(source, from, FetchLimits::immediate(1));
        let Some(batch) = cursor.await?.next() else {
            return Ok(offset < source.log_end(&self.topic.name, index).await?);
        };
        let open = batch?.open_if_readable()?;
        let mut records = open.iter().flat_map(|it| it.records().flatten());
        Ok(records.all(|it| it.offset != offset || it.timestamp == timestamp))
    }

    async fn target_end(&self, lane: Lane, partition: i32) -> Probed {
        let topic = lane.topic(&self.route.target_name(&self.topic.name));
        self.route.remote().offset_at(&topic, partition, LATEST).await.map(|it| Some(it.into()))
    }

    async fn last_sent(&self, lane: Lane, from: i64, after: i64) -> Probed {
        let store = self.route.store();
        let saved = store.topic(&self.topic.name).unwrap_or_default();
        let search = self.search(lane, self.own_sender());
        if saved.placement.shared.is_none() {
            return search.near_end(from, after).await;
        }
        let range = &saved.placement.unconfirmed[lane as usize];
        let is_restored = !store.route().history.pending_restores.is_empty();
        search.among_other_sites(range.start.max(from)..range.end, is_restored, after).await
    }

    /// The route's identity, and that of another route which may have sent the last records.
    fn own_sender(&self) -> Sender {
        let carrier = self.route.store().topic(&self.topic.name).unwrap_or_default().carrier;
        Sender::Identity((carrier.route != self.route.name()).then_some(carrier.origin))
    }

    /// A search in the partition to which the site's record refers.
    fn search(&self, lane: Lane, sender: Sender) -> Search<'a> {
        let saved = self.route.store().topic(&self.topic.name).unwrap_or_default();
        self.search_in((lane, saved.placement.partition(self.partition.index)), sender)
    }

    fn search_in(&self, at: (Lane, i32), sender: Sender) -> Search<'a> {
        let origin = Origin {
            cluster: self.cluster.into(),
            topic: self.topic.name.as_str().into(),
            partition: self.partition.index,
            ..Origin::default()
        };
        Search::new(self.route, origin, at, sender)
    }
}
