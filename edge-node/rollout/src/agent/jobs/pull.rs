//! Copies a range of records to the centre exactly once, or estimates what that would cost.
//!
//! The centre's position is the only state, so a pull resumes on any gateway of the site, and a
//! restored card repeats nothing.

use super::Job;
use super::extract::Extractor;
use super::uplink::{NO_BUDGET, POLL_INTERVAL, Setback, Uplink};
use crate::agent::ledger::CANCELLED;
use crate::answer::{FORMAT, Position};
use crate::outcome::Reply;
use crate::question::Extract;
use serde_json::json;
use std::time::Duration;
use weir_admin::text::counted;
use weir_admin::text::units::{format_bytes, format_seconds};
use weir_mirror::fleet::orders::{answers_topic, pulled_topic};
use weir_mirror::fleet::parcel::Packed;
use weir_net::runtime::{elapsed, now, sleep};
use weir_protocol::batch::Builder;

/// The traffic of a pull without records: the question, the outcome, and three logins with TLS.
const BASE_BYTES: u64 = 20_000;
/// An estimate compresses one parcel in this many.
const SAMPLE_STEP: u64 = 8;
/// A shorter wait for a mirror is not worth a transaction that tells of it.
const WAIT_NOTED_AFTER: Duration = Duration::from_secs(5);

pub async fn run(job: &Job, extract: &Extract, uplink: &mut Uplink) -> crate::Result<Reply> {
    let target = pulled_topic(&uplink.site, &extract.topic);
    let (end, retention) = loop {
        match Box::pin(attempt(job, (extract, &target), uplink)).await {
            Ok(done) => break done,
            Err(setback) => uplink.recover(setback).await?,
        }
    };
    let mut text = format!("copied {} to {target}{}", amount(&end), gaps(&end));
    let age = Duration::from_millis(job.now_ms().saturating_sub(extract.since_ms).max(0) as u64);
    if let Some(retention) = retention.filter(|it| age > *it / 2 && end.records > 0) {
        let time = format_seconds(retention.as_secs());
        text += &format!(". That topic deletes readings older than {time}: raise its retention.ms");
    }
    Ok(reply(job, &end, text, &target))
}

pub async fn estimate(job: &Job, extract: &Extract, uplink: &mut Uplink) -> crate::Result<Reply> {
    let mut end = loop {
        match Box::pin(measure(job, extract, uplink)).await {
            Ok(end) => break end,
            Err(setback) => uplink.recover(setback).await?,
        }
    };
    if end.bytes > job.asked.question.limits.bytes {
        end.end_early(job.asked.question.limits.bytes_met());
    } else if end.bytes > uplink.room_for_pull() {
        end.end_early(NO_BUDGET.into());
    }
    let target = pulled_topic(&uplink.site, &extract.topic);
    Ok(reply(job, &end, format!("would copy {} to {target}{}", amount(&end), gaps(&end)), &target))
}

/// Also returns the retention of the target.
async fn attempt(
    job: &Job,
    (extract, target): (&Extract, &str),
    uplink: &mut Uplink,
) -> Result<(Position, Option<Duration>), Setback> {
    let mut extractor = Extractor::open(job, extract).await?;
    for topic in [target, &answers_topic(&uplink.site)] {
        uplink.check_free(job, topic).await?;
    }
    uplink.courier.open_answers().await?;
    let retention = uplink.courier.open_pulled(target).await?;
    uplink.courier.fence().await?;
    let stored = Position::read(uplink.courier.client(), &uplink.site).await?;
    let mut at = resume(job, stored, &extractor)?;
    let cluster = origin_cluster(job).await?;
    while !at.has_ended {
        let mut next = Position { waits_for: None, ..at.clone() };
        let mut records = None;
        if job.asked.is_cancelled {
            next.end_early(CANCELLED.into());
        } else {
            await_mirrors(job, uplink, &at).await?;
            let mut parcel = uplink.courier.parcel(at.serial, &cluster, &extract.topic);
            extractor.fill(&mut parcel, &mut next).await?;
            records = (!parcel.is_empty()).then(|| uplink.courier.pack_parcel(parcel));
        }
        let (cost, limits) = (records.as_ref().map_or(0, Packed::cost), job.asked.question.limits);
        next.bytes += cost;
        let is_over = cost > 0 && next.bytes > limits.bytes;
        if is_over || cost > uplink.room_for_pull() {
            (next, records) = (Position { waits_for: None, ..at }, None);
            next.end_early(if is_over { limits.bytes_met() } else { NO_BUDGET.into() });
        }
        uplink.courier.commit(records.as_ref().map(|it| (target, it)), encode(job, &next)).await?;
        uplink.note_success();
        at = next;
    }
    Ok((at, retention))
}

/// Decides where to start, given the last position at the centre.
fn resume(job: &Job, stored: Option<Position>, from: &Extractor) -> Result<Position, Setback> {
    let (serial, source) = (job.asked.serial, from.topic().id);
    let why = match stored.filter(|it| it.serial >= serial) {
        Some(it) if it.format != FORMAT => "a newer release has written the site's position",
        Some(it) if it.serial > serial => "a later pull has come first: check what has arrived",
        Some(it) if it.has_ended || it.source == source => return Ok(it),
        Some(_) => "the card or the topic was replaced during the pull",
        // The centre keeps a position for longer than a question is valid.
        None if job.now_ms() > job.asked.expires_ms => {
            "it expired before the site could start it, or the centre has deleted its position"
        }
        None => {
            return Ok(Position {
                format: FORMAT,
                serial,
                source,
                bytes: BASE_BYTES,
                ..Default::default()
            });
        }
    };
    Err(Setback::Final(why.into()))
}

/// Unsent readings may be lost, and pulled ones are only late.
async fn await_mirrors(job: &Job, uplink: &mut Uplink, at: &Position) -> Result<(), Setback> {
    let (start, mut is_noted) = (now(), at.waits_for.is_some());
    while let Some(mirror) = uplink.busy_mirror() {
        if !is_noted && elapsed(start) >= WAIT_NOTED_AFTER {
            let waiting = Position { waits_for: Some(mirror), ..at.clone() };
            uplink.courier.commit(None, encode(job, &waiting)).await?;
            is_noted = true;
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

async fn measure(job: &Job, extract: &Extract, uplink: &mut Uplink) -> Result<Position, Setback> {
    let (mut extractor, cluster) =
        (Extractor::open(job, extract).await?, origin_cluster(job).await?);
    let mut at = Position { bytes: BASE_BYTES, ..Position::default() };
    let (mut count, mut cost_per_byte) = (0, 0.0);
    while !at.has_ended {
        let mut parcel = uplink.courier.parcel(job.asked.serial, &cluster, &extract.topic);
        extractor.fill(&mut parcel, &mut at).await?;
        if parcel.is_empty() {
            continue;
        }
        let bytes = parcel.bytes() as f64;
        // The first parcel is smaller than the others.
        if count < 2 || count % SAMPLE_STEP == 0 {
            cost_per_byte = uplink.courier.pack_parcel(parcel).cost() as f64 / bytes;
        }
        (count, at.bytes) = (count + 1, at.bytes + (bytes * cost_per_byte) as u64);
    }
    Ok(at)
}

/// The mirror's name for this site, so that a record has the same origin however it has arrived.
async fn origin_cluster(job: &Job) -> weir_admin::Result<String> {
    let (routes, own) = (job.host.mirrors().snapshot().routes, job.config.reporting());
    let own = routes.into_iter().find(|it| own.is_some_and(|(_, route)| route.name == it.name));
    match own.and_then(|route| route.origin_cluster) {
        Some(cluster) => Ok(cluster),
        None => Ok(job.client().cluster(Some(&[])).await?.cluster_id.unwrap_or_default()),
    }
}

fn encode(job: &Job, position: &Position) -> Builder {
    let value = serde_json::to_vec(position).expect("a position is plain data");
    let mut batch = Builder::new();
    batch.push(job.now_ms(), Some(position.serial.to_string().as_bytes()), Some(&value), &[]);
    batch
}

fn amount(end: &Position) -> String {
    let records = counted(end.records as usize, "record");
    format!("{records} (about {} on the link)", format_bytes(end.bytes))
}

fn gaps(end: &Position) -> String {
    match end.gaps {
        0 => String::new(),
        count => format!(", with {} for missing ones", counted(count as usize, "gap marker")),
    }
}

fn reply(job: &Job, end: &Position, text: String, topic: &str) -> Reply {
    let Position { records, bytes, gaps, problem, .. } = end;
    let verdict = problem.as_ref().map_or(Ok(text.clone()), |why| Err(format!("{why}; {text}")));
    let details = json!({ "topic": topic, "records": records, "bytes": bytes, "gaps": gaps });
    job.reply(verdict).with_details(details)
}
