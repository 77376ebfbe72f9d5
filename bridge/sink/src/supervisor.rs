//! Runs the sinks: follows the cluster, commits positions, and reports them to retention.
//!
//! The first serving gateway of a site that is not in safe mode sends. Nothing fences a previous
//! sender that is cut off: if both run for a moment, records are repeated but none is skipped.

use std::time::Duration;
use weir_protocol::client_ids::SINK_CLIENT_ID;

use futures_lite::future;
use weir_protocol::holds::{Holds, RouteHolds};

use super::sender::Sender;
use super::{Context, Settings, Sink, SinkState, endpoint};
use weir_client::{
    Bootstrap, Client, FollowerKind, Job, Result, Standby, Topic, Turn, hold_from, join_all,
};
use weir_net::runtime::{self, lock};

/// The pause between two passes. It grows by a millisecond for each partition of the site.
const INTERVAL: Duration = Duration::from_secs(1);
const STANDBY: Standby = Standby { topics: None, interval: INTERVAL };
/// The pause while the node or the group coordinator is starting.
const START_INTERVAL: Duration = Duration::from_millis(200);
/// Each commit is a flush. A crash repeats the records that were sent since the last one.
pub(super) const COMMIT_INTERVAL: Duration = Duration::from_secs(5);

/// The times that a shutdown waits for responses, and then for the last commit.
const RESPONSE_GRACE: Duration = Duration::from_millis(500);
const COMMIT_GRACE: Duration = Duration::from_secs(3);

/// Returns the holds that apply until the first report: they cover no topic, so all are held.
pub(super) fn initial_holds(sinks: &[Settings]) -> Holds {
    let sinks = sinks.iter().filter(|settings| settings.notify.is_none());
    let routes = sinks.filter_map(|settings| hold(settings, &[], &|_, _| 0));
    Holds { routes: routes.collect(), ..Holds::default() }
}

fn hold(sink: &Settings, topics: &[&Topic], at: &dyn Fn(&Topic, i32) -> i64) -> Option<RouteHolds> {
    sink.retention_waits.then(|| hold_from(&format!("sink {}", sink.name), topics, at))
}

pub(super) async fn run(context: &Context, sinks: &[Sink], stopped: async_channel::Receiver<()>) {
    let client = connect(context);
    let senders = async {
        join_all(sinks.iter().map(|sink| send(context, sink))).await;
    };
    let control = async {
        future::or(async { _ = stopped.recv().await }, supervise(context, sinks, &client)).await;
        context.is_stopping.set(true);
        let deadline = runtime::now() + RESPONSE_GRACE;
        while sinks.iter().any(|sink| sink.is_busy.get()) && runtime::now() < deadline {
            runtime::sleep(Duration::from_millis(10)).await;
        }
    };
    future::or(control, senders).await;
    let close = async {
        // On the first connection, these requests follow any commit that is still in flight.
        let closed = sinks.iter().map(|sink| sink.positions.close(&client, &sink.settings));
        for error in join_all(closed).await.into_iter().filter_map(Result::err) {
            log::warn!("sinks: {error}; the latest records will be sent again");
        }
    };
    future::or(close, runtime::sleep(COMMIT_GRACE)).await;
    context.node.roster().release(Job::Sinks);
}

pub(super) fn connect(context: &Context) -> Client {
    Client::new(weir_client::Settings {
        request_timeout: Duration::from_secs(10),
        retry_for: Duration::from_secs(2),
        ..weir_client::Settings::new(Bootstrap::Local(context.node.clone()), SINK_CLIENT_ID)
    })
}

/// Runs a sink's sender whenever this gateway is responsible for it. Never returns.
async fn send(context: &Context, sink: &Sink) {
    loop {
        let send = async {
            if sink.is_active.get() {
                let client = connect(context);
                Sender::new(sink, context, &client).run().await;
            }
            future::pending().await
        };
        future::or(async { _ = sink.restart.1.recv().await }, Box::pin(send)).await;
        sink.is_busy.set(false);
    }
}

async fn supervise(context: &Context, sinks: &[Sink], client: &Client) {
    let (mut committed_at, mut has_started) = (runtime::now(), false);
    loop {
        let is_due = runtime::elapsed(committed_at) >= COMMIT_INTERVAL;
        if is_due {
            committed_at = runtime::now();
        }
        let pause = match pass(context, sinks, client, is_due).await {
            Ok(partitions) => {
                has_started = true;
                INTERVAL + Duration::from_millis(partitions as u64)
            }
            Err(error) => {
                log::debug!("sinks: {error}");
                if has_started { INTERVAL } else { START_INTERVAL }
            }
        };
        runtime::sleep(pause).await;
    }
}

/// Updates every sink once, and returns the number of partitions in the site.
async fn pass(context: &Context, sinks: &[Sink], client: &Client, is_due: bool) -> Result<usize> {
    let checked = STANDBY.turn(client, Job::Sinks).await;
    let (turn, mut cluster) = checked.inspect_err(|_| sinks.iter().for_each(forget_lag))?;
    cluster.topics.retain(|topic| !topic.error_code.is_error());
    *context.cluster_id.borrow_mut() = cluster.cluster_id.clone().unwrap_or_default();
    let topics = &cluster.topics;
    let updates = sinks.iter().map(async |sink| {
        let reads = |topic: &&Topic| sink.settings.reads(&sink.filter, &topic.name);
        let topics: Vec<&Topic> = topics.iter().filter(reads).collect();
        let updated = match turn {
            Turn::Here | Turn::Paused { is_first: true } => {
                lead(sink, client, &topics, turn, is_due).await
            }
            _ => stand_by(sink, client, &topics, turn, is_due).await,
        };
        // After an error the offsets are older ones, which hold more than necessary.
        (hold(&sink.settings, &topics, &sink.positions.stored_offsets()), updated)
    });
    let (routes, updates): (Vec<_>, Vec<_>) = join_all(updates).await.into_iter().unzip();
    if turn != Turn::Here {
        context.node.roster().release(Job::Sinks);
    }
    client.hold(FollowerKind::Sinks, topics, routes.into_iter().flatten().collect());
    updates.into_iter().collect::<Result<()>>()?;
    Ok(topics.iter().map(|topic| topic.partitions.len()).sum())
}

/// While no gateway can send, the first one still keeps the positions and measures the lag.
async fn lead(
    sink: &Sink,
    client: &Client,
    topics: &[&Topic],
    turn: Turn,
    is_due: bool,
) -> Result<()> {
    let (settings, positions) = (&sink.settings, &sink.positions);
    positions.load(client, settings).await.inspect_err(|_| forget_lag(sink))?;
    if positions.follow(client, settings, topics).await {
        log::info!("sink {}: resuming at the offsets that its group was reset to", settings.name);
        sink.restart_sender();
    }
    if turn == Turn::Here && !sink.is_active.replace(true) {
        let target = endpoint::target(settings);
        log::info!("sink {}: sending {} to {target}", settings.name, settings.topics.join(", "));
        sink.update(|status| status.target = target);
        sink.restart_sender();
    }
    let committed = positions.commit(client, settings, is_due).await;
    positions.update_bounds(client, topics).await;
    sink.update(|status| match pause(client, turn) {
        Some(message) => (status.state, status.error) = (SinkState::Paused, Some(message)),
        None if status.state == SinkState::Retrying => {}
        None => (status.state, status.error) = (SinkState::Sending, None),
    });
    sink.report_lag();
    // A topic of rejected records exists only once there is one.
    let is_unmatched = topics.is_empty() && !settings.reads_only_rejects();
    let mut report = lock(&sink.report);
    report.unmatched_since =
        is_unmatched.then(|| report.unmatched_since.unwrap_or_else(runtime::now));
    committed
}

/// Returns the reason why safe mode leaves no gateway to run the sinks.
fn pause(client: &Client, turn: Turn) -> Option<String> {
    match turn {
        Turn::Paused { .. } => {
            Some(client.safe_mode().message().unwrap_or_else(|| "paused in safe mode".into()))
        }
        Turn::Overdue { gateway, is_stand_in: true } => Some(format!(
            "the first gateway is in safe mode, and gateway {gateway} has not taken over; give it \
             the same sinks"
        )),
        _ => None,
    }
}

fn forget_lag(sink: &Sink) {
    sink.positions.forget_lag();
    sink.report_lag();
}

/// Also watches the commits, because the gateway that should send may not have this sink.
async fn stand_by(
    sink: &Sink,
    client: &Client,
    topics: &[&Topic],
    turn: Turn,
    is_due: bool,
) -> Result<()> {
    let (settings, positions) = (&sink.settings, &sink.positions);
    let mut closed = Ok(());
    if sink.is_active.replace(false) {
        log::info!("sink {}: another gateway takes over", settings.name);
        sink.restart_sender();
        closed = positions.close(client, settings).await;
    }
    if turn == (Turn::Starting { is_here: true }) {
        positions.forget();
        sink.report_state(SinkState::Starting);
    } else {
        positions.release();
        sink.report_state(SinkState::Standby);
    }
    if let Some(reason) = pause(client, turn) {
        sink.update(|status| (status.state, status.error) = (SinkState::Paused, Some(reason)));
    }
    sink.report_lag();
    lock(&sink.report).unmatched_since = None;
    positions.load(client, settings).await?;
    if is_due {
        let places = positions.places_elsewhere(client, topics).await;
        sink.history.borrow_mut().observe(places, runtime::now());
    }
    closed
}
