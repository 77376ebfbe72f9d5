//! Collects the rows of an answer, within the question's limits and the memory budget.
//!
//! An answer is complete before its first part is sent, so a slow link keeps no `SELECT` open.

use super::Job;
use crate::answer::Summary;
use crate::question::{Limits, Subject};
use serde::Serialize;
use weir_admin::devices::{self, Broker, LIMIT_MAX, Search};
use weir_admin::readings::{self, Readings, latest};
use weir_admin::sql::Column;
use weir_admin::text::moment::Moment;
use weir_net::budget::{Pool, Reservation};
use weir_net::runtime::{wall_ms, within};
use weir_sql::ErrorKind;

/// Small enough for a slow link, and large enough to compress well.
const PART_BYTES: usize = 64 << 10;
/// Those of the gateway's own table of sensors.
const SENSORS_MAX: usize = 20_000;
const SENSORS_BYTES_MAX: usize = 16 << 20;

pub struct Draft {
    pub parts: Vec<Vec<u8>>,
    pub summary: Summary,
    pub rows: u64,
    /// Whether another attempt may do better, as after a failover.
    pub is_premature: bool,
    limits: Limits,
    bytes: u64,
    memory: Reservation,
}

impl Draft {
    pub async fn of(job: &Job) -> Draft {
        let (limits, memory) = (job.asked.question.limits, job.client().budget().empty(Pool::Work));
        let (parts, summary) = Default::default();
        let mut draft =
            Draft { parts, summary, rows: 0, is_premature: false, limits, bytes: 0, memory };
        let work = async {
            match &job.asked.question.subject {
                Subject::Logs { since_ms } => draft.logs(job, *since_ms),
                Subject::Devices { search } => draft.devices(job, search).await,
                Subject::Last(request) => draft.last(job, request).await,
                Subject::Sql(text) => draft.sql(job, text).await,
                _ => unreachable!("other questions have no rows"),
            }
        };
        let done = within(limits.work(), Box::pin(work)).await;
        draft.summary.problem = done.unwrap_or_else(|| Err(limits.work_met())).err();
        draft
    }

    /// Keeps the newest lines if not all fit.
    fn logs(&mut self, job: &Job, since_ms: Option<i64>) -> crate::Result<()> {
        let text = weir_machine::recent::read();
        // The lines have the gateway's time, which may be wrong, and may have gone back.
        let since_ms = since_ms.map(|ms| ms.saturating_add(wall_ms() - job.now_ms()));
        let time = |line: &str| Some(Moment::parse(line.split(' ').next()?).ok()?.0);
        let lines = text.lines().skip_while(|line| time(line) < since_ms);
        let rows: Vec<String> = lines.map(|line| serde_json::json!(line).to_string()).collect();
        let (limits, mut bytes) = (self.limits, 0);
        let fitting = rows.iter().rev().take_while(|row| {
            bytes += row.len() as u64 + 1;
            bytes <= limits.bytes
        });
        let count = fitting.count().min(limits.rows as usize);
        rows[rows.len() - count..].iter().try_for_each(|row| self.push(row))?;
        match count {
            _ if count == rows.len() => Ok(()),
            _ if count as u64 == limits.rows => Err(limits.rows_met()),
            _ => Err(limits.bytes_met()),
        }
    }

    async fn devices(&mut self, job: &Job, text: &str) -> crate::Result<()> {
        let client = job.client();
        let broker = Broker::new(job.host.devices(), &client)?;
        for state in devices::State::ALL {
            let (mut after, mut has_more) = (None, true);
            while has_more {
                let search =
                    Search { text: text.into(), state: Some(state), after, limit: LIMIT_MAX };
                let Some(group) = broker.list(search).await?.groups.pop() else { break };
                group.devices.iter().try_for_each(|device| self.push_json(device))?;
                after = group.devices.last().map(|device| device.client_id.clone());
                has_more = group.more && after.is_some();
            }
        }
        Ok(())
    }

    async fn last(&mut self, job: &Job, request: &latest::Request) -> crate::Result<()> {
        if let Some(reason) = job.host.port().safe_mode().message() {
            return Err(format!("reading is {reason}"));
        }
        let client = job.client();
        let value_chars = request.value_chars();
        let limits =
            readings::Limits { sensors: SENSORS_MAX, bytes: SENSORS_BYTES_MAX, value_chars };
        let open = |filters| {
            Readings::new(&client, job.host.decoder(), filters, limits).with_index(job.host.index())
        };
        let may_read = |topic: &str| job.readable.matches(topic);
        let rule = job.host.silence_rule();
        let source = latest::Source { client: &client, open: &open, may_read: &may_read, rule };
        let found = latest::read(&source, request, &mut |_| {}).await;
        self.is_premature = found.is_err();
        let found = found?;
        self.summary.notes = found.notes;
        found.lines.iter().try_for_each(|line| self.push_json(line))
    }

    async fn sql(&mut self, job: &Job, text: &str) -> crate::Result<()> {
        let is_safe_mode = job.host.port().safe_mode().is_on();
        let explain = |draft: &mut Draft, error: weir_sql::Error| {
            draft.is_premature = error.kind == ErrorKind::Unavailable && !is_safe_mode;
            match error.kind {
                ErrorKind::Denied => format!("{error}: see the site's fleet.readable"),
                _ => error.to_string(),
            }
        };
        let asked = job.host.queries().ask(text, job.readable.clone()).await;
        let mut rows = asked.map_err(|error| explain(self, error))?;
        let column = |it: &weir_sql::Column| Column { name: it.name.clone(), kind: it.kind.into() };
        self.summary.columns = rows.columns().iter().map(column).collect();
        while let Some(page) = rows.next().await.map_err(|error| explain(self, error))? {
            self.summary.notes = rows.notes();
            page.iter().try_for_each(|row| self.push(row))?;
        }
        self.summary.notes = rows.notes();
        Ok(())
    }

    fn push_json(&mut self, row: &impl Serialize) -> crate::Result<()> {
        self.push(&serde_json::to_string(row).expect("a row is plain data"))
    }

    fn push(&mut self, row: &str) -> crate::Result<()> {
        let bytes = row.len() + 1;
        if self.rows == self.limits.rows {
            return Err(self.limits.rows_met());
        }
        if self.bytes + bytes as u64 > self.limits.bytes {
            return Err(self.limits.bytes_met());
        }
        if self.parts.last().is_none_or(|part| part.len() + bytes > PART_BYTES) {
            let capacity = PART_BYTES.max(bytes);
            self.memory.try_grow(capacity).map_err(|shortage| shortage.to_string())?;
            self.parts.push(Vec::with_capacity(capacity));
        }
        let part = self.parts.last_mut().expect("one has room");
        part.extend_from_slice(row.as_bytes());
        part.push(b'\n');
        (self.rows, self.bytes) = (self.rows + 1, self.bytes + bytes as u64);
        Ok(())
    }
}
