//! Decides when the gateway serves its devices without its site, and when it returns.
//!
//! | state | event | next |
//! |---|---|---|
//! | starting | the site does not answer, or the last [cut](crate::cut) is not merged | alone |
//! | in the site | the controller stays unreachable, or the delivery log accepts nothing | alone |
//! | alone | the controller is reachable | merging |
//! | merging | the site has all local records | in the site |
//! | merging | a request fails | alone |
//!
//! Each change between alone and in the site cancels the tasks of the previous state.

use super::local_store::{LocalStore, READ_BYTES};
use super::{alarms, current_cut, merge, update_cut, with_alone};
use crate::commands::tasks::journal;
use crate::cut::alone::Alone;
use crate::cut::merge::{Delivered, LAST_ENTRIES};
use crate::cut::{Cut, Offsets};
use crate::delivery::{LOG, RETAINED, Safeguard};
use crate::hub::Tail;
use crate::hub::restore::Restored;
use crate::ingest::topics::is_storage_error;
use crate::mode::{EntryLog, FROZEN_FROM};
use crate::net::context::{Context, clock};
use crate::net::{restore, takeover};
use crate::session;
use futures_lite::future;
use std::rc::Rc;
use std::time::{Duration, Instant};
use weir_client::{Error, FetchFrom, LocalNode, OpenCut};
use weir_net::runtime;
use weir_packet::{MqttError, reason};
use weir_protocol::batch::Header;
use weir_protocol::local::{self, Standing};

const CHECK_EVERY: Duration = Duration::from_millis(200);

/// Time that a gateway waits after its lease has ended, in case an election is slow.
const PATIENCE: Duration = Duration::from_millis(400);

/// Interval at which a gateway in its site checks its standing. It is cut off once a check and
/// [`PATIENCE`] have both passed, so a longer one would delay that.
const WATCH_EVERY: Duration = Duration::from_millis(500);

/// The wait after the process was suspended, which ends the lease although the site is reachable.
const PATIENCE_AFTER_FREEZE: Duration = Duration::from_secs(5);

/// Time for which the delivery log may accept nothing. It is longer than any change of leader.
const STALL_MAX: Duration = Duration::from_secs(15);

/// The pause after a failed merge or write.
const PAUSE: Duration = Duration::from_millis(500);

const CUT_OFF: MqttError = MqttError::new(
    reason::USE_ANOTHER_SERVER,
    "this gateway is cut off from its site, and mqtt.acknowledge_alone is off",
);

/// Returns once the node has been cut off for a moment, unless that is because it is read-only.
/// `check` is called at each look, and can end the wait too.
pub(crate) async fn cut_off(node: &dyn LocalNode, mut check: impl FnMut() -> bool) {
    let mut looked_at = runtime::now();
    let mut earliest = looked_at + PATIENCE;
    while !check() {
        let now = runtime::now();
        // The node has its own thread, and may notice the end of its lease only at a later look.
        if now > looked_at + FROZEN_FROM {
            earliest = now + PATIENCE_AFTER_FREEZE;
        }
        if node.is_read_only() {
            earliest = earliest.max(now + WATCH_EVERY + PATIENCE);
        }
        let due = node.site().cut_off_at.map(|at| earliest.max(at + PATIENCE));
        if due.is_some_and(|due| due <= now) {
            return;
        }
        looked_at = now;
        let next = runtime::next_tick(WATCH_EVERY);
        runtime::sleep_until(due.map_or(next, |due| due.min(next))).await;
    }
}

/// Follows the gateway's connection with its site forever.
pub(crate) async fn supervise(context: Rc<Context>) {
    if context.peek().mode().entry_log() != EntryLog::Own {
        context.spawn(alarms::run(context.clone()));
    }
    loop {
        if context.peek().mode().alone().is_some() {
            future::or(rejoin(&context), report(&context)).await;
        }
        if context.peek().mode().site().is_none() {
            return;
        }
        watch_site(&context).await;
        if let Err(error) = leave(&context).await {
            log::debug!("mqtt: {error}");
            runtime::sleep(PAUSE).await;
        }
    }
}

/// Keeps the site's clock, and returns when the site is out of reach.
async fn watch_site(context: &Context) {
    let node = &*context.store().0;
    let is_stalled = || {
        let now = runtime::now();
        let mut hub = context.peek();
        let Some(site) = hub.mode().site() else { return false };
        // Records that waited while the process was suspended have not had their chance.
        let awake_since = site.awake_since(now);
        if site.observe(node.site(), now) {
            context.wake();
        }
        let since = now.checked_sub(STALL_MAX).filter(|since| *since >= awake_since);
        let ingest = hub.ingest();
        let is_stalled = |it| ingest.waiting_since(it).is_some_and(|oldest| Some(oldest) <= since);
        !ingest.has_outage() && (is_stalled(ingest.log()) || is_stalled(ingest.retained()))
    };
    cut_off(node, is_stalled).await;
}

/// Begins a cut in a running gateway.
async fn leave(context: &Rc<Context>) -> Result<(), Error> {
    let end = context.peek().delivery().log_end();
    let mut delivered = last_delivered(context.store(), end).await?;
    let (records, sessions) = local_ends(context.store()).await?;
    let mut hub = context.hub();
    if hub.ingest().is_suspended() {
        let why = "the gateway has not stored anything since it started";
        return Err(Error::new(weir_client::ErrorKind::Unsupported, why));
    }
    hub.mode().site().into_iter().for_each(|site| delivered.add(site.recent()));
    let log = hub.delivery().log_end();
    let starts = Offsets { log, retained: hub.delivery().retained().end(), records, sessions };
    let time_ms = hub.mode().clock(clock()).wall_ms;
    let cut = Cut::new(hub.random(), time_ms, starts);
    context.next_era();
    hub.leave_site(cut, starts, delivered, time_ms);
    log::warn!("mqtt: this gateway is cut off from its site, and serves its devices alone");
    context.spawn_in_era(serve(context.clone(), true));
    Ok(())
}

/// Reads the last entries before an offset from this gateway's replica of the delivery log.
async fn last_delivered(store: &LocalStore, end: i64) -> Result<Delivered, Error> {
    let from = FetchFrom { topic: LOG.into(), partition: 0, offset: (end - LAST_ENTRIES).max(0) };
    let starts = Offsets { log: i64::MAX, ..Offsets::default() };
    let mut delivered = Delivered::default();
    store.read_to_end(starts, from, &mut |record| delivered.note(&record)).await?;
    Ok(delivered)
}

async fn local_ends(store: &LocalStore) -> Result<(i64, i64), Error> {
    Ok((store.end(local::RECORDS).await?, store.end(local::SESSIONS).await?))
}

/// Starts a gateway from its replicas, and from the `stored` cut if that is not merged yet. Returns
/// `false` if it needs its site.
pub(crate) async fn start(context: &Rc<Context>, stored: Option<Cut>) -> Result<bool, Error> {
    let store = context.store();
    let node = context.peek().ingest().node();
    let is_new = stored.is_none();
    let mut restored = Restored::default();
    let mut last_ms = None;
    let mut sessions_known_to = 0;
    let has_sessions = stored.as_ref().is_some_and(|cut| cut.has_sessions);
    if !has_sessions {
        let from = FetchFrom { topic: session::topic(node), partition: 0, offset: 0 };
        let mut each = |record: weir_client::OwnedRecord| {
            last_ms = Some(record.timestamp);
            restored.session(&record, node, runtime::now());
        };
        sessions_known_to = store.read_to_end(Offsets::default(), from, &mut each).await?;
    }
    if restored.legacy_topics().is_some() {
        return Ok(false);
    }
    let cut = match stored {
        Some(cut) => cut,
        None => Cut { sessions_known_to, ..from_replicas(context, &restored, last_ms).await? },
    };
    restored.limit_to(cut.starts.log);
    let mut ends = cut.starts;
    let mut last_ms = cut.since_ms;
    if !is_new {
        let (last, log) = store.last_batch(local::TOPIC, local::LOG).await;
        (ends.records, ends.sessions) = local_ends(store).await?;
        ends.log = ends.log.max(log);
        ends.retained = ends.retained.max(store.end(local::RETAINED).await?);
        last_ms = last_ms.max(last.map_or(0, |batch| batch.max_timestamp));
    }
    let starts = cut.starts;
    let topics = store.topics().await?;
    let delivered = last_delivered(store, starts.log).await?;
    // A board without a clock battery starts in the past.
    context.hub().leave_site(cut, ends, delivered, clock().own_ms.max(last_ms + 1));
    with_alone(context, |alone| alone.distrust_clock());
    context.hub().start(topics.iter().map(String::as_str), ends.log);
    read_tail(context, Tail::Notices, i64::MAX).await?;
    // A missing replica looks like an empty one.
    let (_, replica_end) = store.last_batch(RETAINED, 0).await;
    if replica_end < starts.retained.max(1) && Safeguard::UnknownRetained.holds() {
        with_alone(context, |alone| alone.lacks_retained(replica_end));
    }
    read_tail(context, Tail::Retained, if is_new { starts.retained } else { ends.retained })
        .await?;
    if !is_new {
        let each = |record| restored.session(&record, node, runtime::now());
        context.read_to_end((local::TOPIC, local::SESSIONS), starts.sessions, each).await?;
        restore::find_publishes(context, &mut restored, runtime::now()).await?;
    }
    // Replicas that have caught up since the cut began must not end sessions before the merge does.
    if has_sessions {
        context.hub().restored(std::mem::take(&mut restored));
    }
    takeover::learn_replicas(context, &topics).await?;
    if !has_sessions {
        context.hub().restored(restored);
    }
    log::warn!(
        "mqtt: this gateway serves its devices alone until {}",
        if is_new { "its site is reachable" } else { "its own records are merged into the site" }
    );
    context.spawn_in_era(serve(context.clone(), is_new));
    Ok(true)
}

/// Describes a cut that begins where this gateway's replicas end. `last_ms` is the time of its last
/// session record.
async fn from_replicas(
    context: &Context,
    restored: &Restored,
    last_ms: Option<i64>,
) -> Result<Cut, Error> {
    let store = context.store();
    let (last_entry, log) = store.last_batch(LOG, 0).await;
    let (last_copy, retained) = store.last_batch(RETAINED, 0).await;
    let (records, sessions) = local_ends(store).await?;
    let times = [last_entry, last_copy].map(|batch| batch.map(|batch| batch.max_timestamp));
    let since_ms = times.into_iter().fold(last_ms, Ord::max).unwrap_or(clock().wall_ms);
    let starts = Offsets { log: log.max(restored.log_end()), retained, records, sessions };
    // Sessions store only committed offsets.
    let last_entry = last_entry.filter(|_| log > restored.log_end());
    let epochs = [last_entry, last_copy].map(|it| it.map(|it: Header| it.partition_leader_epoch));
    Ok(Cut { epochs, ..Cut::new(context.peek().random(), since_ms, starts) })
}

/// Reads a tail from the replica and the local store, up to `end` or as far as they go.
async fn read_tail(context: &Context, tail: Tail, end: i64) -> Result<(), Error> {
    loop {
        let offset = context.peek().tail_offset(tail);
        if offset >= end {
            return Ok(());
        }
        let from = FetchFrom { topic: tail.topic(), partition: 0, offset };
        let cursor = context.fetch(from, READ_BYTES).await?;
        let fetched = cursor.response();
        let start = fetched.log_start_offset;
        if !fetched.records.is_empty() {
            context.hub().tail_read(tail, fetched, runtime::now());
        } else if offset < start && start < i64::MAX {
            context.hub().tail_moved(tail, start..start);
        } else {
            return Ok(());
        }
    }
}

/// Stores the cut, lets the records and the alarms follow, and indexes the local retained messages.
async fn serve(context: Rc<Context>, is_new: bool) {
    let store = context.store();
    context.spawn_in_era(journal::run_alone(context.clone()));
    loop {
        let Ok(cut) = current_cut(&context) else { return };
        let stored = if is_new { store.begin(&cut).await } else { store.store(Some(&cut)).await };
        let Err(error) = stored else { break };
        log::debug!("mqtt: {error}");
        if is_storage_error(&error) && !context.peek().ingest().is_suspended() {
            context.hub().ingest().suspend(runtime::now());
        }
        runtime::sleep(PAUSE).await;
    }
    if context.peek().ingest().is_suspended() {
        context.hub().ingest().end_suspension(-1, 0);
    }
    context.hub().ingest().local_store_opened();
    let open =
        |Cut { id, starts, .. }| OpenCut { id, records_from: starts.records, is_resumed: !is_new };
    let cut = current_cut(&context).ok().map(open);
    context.peek().counters().alarms().set_cut(cut);
    future::zip(store_sessions(&context), follow_retained(&context)).await;
}

async fn store_sessions(context: &Context) {
    context.sessions_stored().await;
    while let Err(error) = update_cut(context, |cut| cut.has_sessions = true).await {
        log::debug!("mqtt: {error}");
        runtime::sleep(PAUSE).await;
    }
}

async fn follow_retained(context: &Context) {
    loop {
        let offset = context.peek().tail_offset(Tail::Retained);
        let sent_at = runtime::now();
        match context.store().read(local::RETAINED, offset, Duration::from_secs(1)).await {
            Ok(fetched) if !fetched.records.is_empty() => {
                context.hub().tail_read(Tail::Retained, &fetched, sent_at);
            }
            // A full log has deleted them.
            Ok(fetched) if fetched.high_watermark > offset => {
                let end = fetched.high_watermark;
                context.hub().tail_moved(Tail::Retained, end..end);
            }
            _ => runtime::sleep(PAUSE).await,
        }
    }
}

/// Returns when the cut is merged.
async fn rejoin(context: &Rc<Context>) {
    let node = &*context.store().0;
    let is_in_site = || node.site().standing == Standing::InSite;
    let mut warn_at: Option<Instant> = None;
    loop {
        start_acknowledging(context).await;
        if !is_in_site() {
            runtime::sleep(CHECK_EVERY).await;
            continue;
        }
        context.until(&|hub| hub.mode().alone().is_none_or(|it| it.cut().has_sessions)).await;
        context.hub().update_merge(|merge| merge.is_running = true);
        // Connections from before the cut would keep their requests until they time out.
        context.client().reset();
        let lost = async {
            while is_in_site() {
                runtime::sleep(CHECK_EVERY).await;
            }
            Err(Error::new(weir_client::ErrorKind::Network, "the site is unreachable again"))
        };
        let Err(error) = future::or(merge::run(context), lost).await else { return };
        context
            .hub()
            .update_merge(|merge| (merge.is_running, merge.holds_messages) = (false, false));
        let is_due = warn_at.is_none_or(|at| runtime::now() >= at);
        if is_due {
            warn_at = Some(runtime::now() + Duration::from_secs(60));
        }
        let level = if is_due { log::Level::Warn } else { log::Level::Debug };
        log::log!(level, "mqtt: merging this gateway's records into the site: {error}; retrying");
        runtime::sleep(PAUSE).await;
    }
}

/// Follows a reload that has set `mqtt.acknowledge_alone`. A merge treats unacknowledged messages
/// differently, so the cut is stored first. No other task may store it meanwhile.
async fn start_acknowledging(context: &Context) {
    let is_wanted = context.peek().pipeline().settings.acknowledge_alone;
    let is_due = |it: &mut Alone| it.cut().has_sessions && !it.cut().acknowledges;
    if is_wanted && with_alone(context, is_due) == Some(true) {
        match update_cut(context, |cut| cut.acknowledges = true).await {
            Ok(()) => context.hub().follow_acknowledge_alone(),
            Err(error) => log::debug!("mqtt: {error}"),
        }
    }
}

/// Keeps the status up to date, and sends waiting clients away.
async fn report(context: &Context) {
    loop {
        runtime::sleep(CHECK_EVERY).await;
        while let Some(key) = with_alone(context, |it| it.next_overdue(runtime::now())).flatten() {
            let mut hub = context.hub();
            if hub.connections().get(key).is_some_and(|it| !it.has_ended()) {
                hub.reject(key, CUT_OFF);
            }
        }
        context.hub().report_cut();
    }
}
