//! Answers a question that has rows, in parts.

use super::Job;
use super::draft::Draft;
use super::uplink::{NO_BUDGET, Setback, Uplink};
use crate::answer::{FORMAT, Receipt, Summary, part_key};
use crate::outcome::Reply;
use ring::digest::{self, SHA256};
use weir_admin::text::counted;
use weir_mirror::fleet::orders::answers_topic;
use weir_net::runtime::random;
use weir_net::text::hex;
use weir_protocol::batch::Builder;

/// After this many failures in a row, an answer frees its memory and starts again. As many attempts
/// are made to read a log that is unavailable.
const TRIES_MAX: u32 = 5;

pub async fn run(job: &Job, uplink: &mut Uplink) -> crate::Result<Reply> {
    loop {
        match attempt(job, uplink).await {
            Ok(reply) => return Ok(reply),
            Err(setback) => uplink.recover(setback).await?,
        }
    }
}

async fn attempt(job: &Job, uplink: &mut Uplink) -> Result<Reply, Setback> {
    if uplink.room() == 0 {
        return Err(Setback::Final(NO_BUDGET.into()));
    }
    let topic = answers_topic(&uplink.site);
    uplink.check_free(job, &topic).await?;
    uplink.courier.open_answers().await?;
    let mut draft = Draft::of(job).await;
    if draft.is_premature && uplink.failures() < TRIES_MAX {
        return Err(Setback::Site("the log cannot be read".into()));
    }
    let attempt = random();
    let mut sender = Sender { job, attempt, hash: digest::Context::new(&SHA256), offsets: vec![] };
    for part in &draft.parts {
        if !sender.send(uplink, part, uplink.room()).await? {
            draft.summary.problem = Some(NO_BUDGET.into());
            break;
        }
    }
    // The reason may quote a record, so it is only in the answer.
    let verdict = match draft.summary.problem {
        None => Ok(format!("{} in {topic}", counted(draft.rows as usize, "row"))),
        Some(_) => Err(format!("the answer in {topic} is incomplete, and says why")),
    };
    let summary = Summary { format: FORMAT, attempt, ..draft.summary };
    let last = serde_json::to_vec(&summary).expect("a summary is plain data");
    sender.send(uplink, &last, u64::MAX).await?;
    let (first_offset, last_offset) = (sender.offsets[0], sender.offsets[sender.offsets.len() - 1]);
    let receipt = Receipt { first_offset, last_offset, sha256: hex(sender.hash.finish().as_ref()) };
    Ok(job.reply(verdict).with_details(serde_json::json!(receipt)))
}

struct Sender<'a> {
    job: &'a Job,
    attempt: u64,
    hash: digest::Context,
    offsets: Vec<i64>,
}

impl Sender<'_> {
    /// Returns false if the part costs more than `room`.
    async fn send(&mut self, uplink: &mut Uplink, part: &[u8], room: u64) -> Result<bool, Setback> {
        let key = part_key(self.job.asked.serial, self.attempt, self.offsets.len());
        loop {
            let mut batch = Builder::new();
            batch.push(self.job.now_ms(), Some(key.as_bytes()), Some(part), &[]);
            let packed = uplink.courier.pack(batch);
            if packed.cost() > room {
                return Ok(false);
            }
            uplink.await_share(packed.bytes() as u64).await;
            match uplink.courier.send_part(&packed).await {
                Ok(offset) => break self.offsets.push(offset),
                Err(error) if uplink.failures() >= TRIES_MAX => return Err(error.into()),
                Err(error) => uplink.recover(error.into()).await.map_err(Setback::Final)?,
            }
        }
        uplink.note_success();
        self.hash.update(part);
        Ok(true)
    }
}
