//! Fetches the rows of answers from the sites' topics, and verifies them against their receipts.

use crate::answer::{FORMAT, Receipt, Summary, part_key};
use crate::outcome::Reply;
use crate::question::{Limits, Question};
use crate::topic;
use ring::digest::{self, SHA256};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::HashMap;
use weir_admin::sql::Column;
use weir_client::{Client, FetchFrom, OwnedRecord, join_all};
use weir_mirror::fleet::courier::PARTS;
use weir_mirror::fleet::orders::answers_topic;
use weir_net::text::hex;
use weir_protocol::error::ErrorCode;
use weir_protocol::small::OrderBy;

const FETCHED_TOGETHER: usize = 16;

pub struct Answers {
    pub serial: u64,
    pub question: Question,
    /// By site and gateway.
    pub all: Vec<Answer>,
}

/// The answer of a site, or of one of its gateways. The JSON keys are a published interface. Its
/// texts come from the site.
#[derive(Default, Serialize)]
pub struct Answer {
    pub site: String,
    pub gateway: Option<i32>,
    /// The reason why it is missing or incomplete.
    pub problem: Option<String>,
    /// Whether it may still arrive.
    pub waiting: bool,
    pub notes: Vec<String>,
    /// The outcome and the figures of a question that has no rows.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub message: String,
    #[serde(skip_serializing_if = "Value::is_null")]
    pub details: Value,
    #[serde(skip)]
    pub columns: Vec<Column>,
    /// JSON values without control characters. `None` if no answer has arrived.
    #[serde(skip)]
    pub rows: Option<Vec<String>>,
}

impl Answers {
    pub(super) fn new(serial: u64, question: Question) -> Answers {
        Answers { serial, question, all: Vec::new() }
    }

    pub(super) fn add_replies(&mut self, site: &str, replies: Vec<Reply>) {
        for Reply { gateway, ok, message, details } in replies {
            let (message, problem) =
                if ok { (message, None) } else { (String::new(), Some(message)) };
            let (site, gateway) = (site.into(), Some(gateway));
            self.all.push(Answer { site, gateway, problem, message, details, ..Answer::default() });
        }
    }

    pub(super) fn add_problem(&mut self, site: &str, why: &str) {
        self.all.push(Answer { site: site.into(), problem: Some(why.into()), ..Answer::default() });
    }

    pub(super) fn add_waiting(&mut self, site: &str, is_offline: bool) {
        let why = if is_offline {
            "it is offline, and answers when it returns"
        } else {
            "it has not answered yet"
        };
        let (site, problem) = (site.into(), Some(why.into()));
        self.all.push(Answer { site, problem, waiting: true, ..Answer::default() });
    }
}

/// Replaces each receipt with its rows.
pub(super) async fn fetch(client: &Client, mut answers: Answers) -> Answers {
    let serial = answers.serial;
    let complete = async |answer: &mut Answer| {
        let Ok(receipt) = Receipt::deserialize(&answer.details) else { return };
        (answer.message, answer.details) = Default::default();
        match read(client, (&answer.site, serial), &receipt).await {
            Ok((Summary { columns, notes, problem, .. }, rows)) => {
                (answer.columns, answer.notes, answer.problem) = (columns, notes, problem);
                answer.rows = Some(rows);
            }
            Err(why) => answer.problem = Some(why),
        }
    };
    for some in answers.all.chunks_mut(FETCHED_TOGETHER) {
        join_all(some.iter_mut().map(|answer| Box::pin(complete(answer)))).await;
    }
    answers.all.order_by(|a, b| (&a.site, a.gateway).cmp(&(&b.site, b.gateway)));
    answers
}

async fn read(
    client: &Client,
    (site, serial): (&str, u64),
    receipt: &Receipt,
) -> crate::Result<(Summary, Vec<String>)> {
    let topic = answers_topic(site);
    let (mut parts, mut last, mut bytes) = (HashMap::new(), None, 0);
    let prefix = format!("{serial}/");
    let mut visit = |record: crate::Result<OwnedRecord, i64>| {
        let Ok(OwnedRecord { key: Some(key), value: Some(value), offset, .. }) = record else {
            return;
        };
        // The parts of up to nine gateways may be interleaved.
        if key.starts_with(prefix.as_bytes()) && bytes < 9 * Limits::OF_ANSWER_MAX.bytes {
            bytes += value.len() as u64;
            last = (offset == receipt.last_offset).then(|| value.clone()).or(last.take());
            parts.entry(key.to_vec()).or_insert(value);
        }
    };
    let mut from = FetchFrom::new(&topic, PARTS, receipt.first_offset);
    while from.offset <= receipt.last_offset {
        match topic::read(client, &mut from, &mut visit).await {
            Ok(false) => {}
            Ok(true) => break,
            Err(error) if error.code() == Some(ErrorCode::TOPIC_AUTHORIZATION_FAILED) => {
                return Err(format!(
                    "this login may not read {topic}: see weir fleet acls --reader"
                ));
            }
            Err(error) => return Err(error.to_string()),
        }
    }
    let lost = || format!("its answer in {topic} was deleted or altered");
    let summary: Summary = last.and_then(|it| serde_json::from_slice(&it).ok()).ok_or_else(lost)?;
    if summary.format != FORMAT {
        return Err("its answer needs a newer release of Weir".into());
    }
    let part = |number| parts.remove(part_key(serial, summary.attempt, number).as_bytes());
    let mut parts: Vec<_> = (0..).map_while(part).collect();
    let mut hash = digest::Context::new(&SHA256);
    parts.iter().for_each(|part| hash.update(part));
    if hex(hash.finish().as_ref()) != receipt.sha256 {
        return Err(lost());
    }
    parts.pop();
    // JSON has control characters only as white space.
    let text = String::from_utf8_lossy(&parts.concat()).into_owned();
    let rows = text.lines().map(|row| row.replace(|it: char| it < ' ', " "));
    Ok((summary, rows.collect()))
}
