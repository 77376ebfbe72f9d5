//! Lists a simulated node's topics and reads them from start to end, as a client would.

use crate::checks::{AckedIsDurable, CommittedStays, OrderKept, Verdict, Violation};
use crate::client::{Leaders, Role, Shared, Target, read, unframed};
use crate::fetching::{Floor, UNKNOWN, fetch_request, start_request, take_partition, take_start};
use crate::history::Audit;
use crate::life::{Moment, read_all};
use crate::node_run::NodeRun;
use crate::population;
use bytes::Bytes;
use weir_protocol::error::ErrorCode;
use weir_protocol::rng::Rng;
use weir_protocol::wire::metadata::MetadataRequest;
use weir_protocol::wire::{Request, encode_request};

/// The number of consecutive retriable errors that counts as a broker failure.
const RETRIES_MAX: u32 = 20_000;

/// A system that can be read from outside, with the clients' knowledge of it.
pub trait Audited {
    fn shared(&mut self) -> &mut Shared;

    fn rng(&mut self) -> &mut Rng;

    /// Sends a request to the partition's leader, or to any broker, and waits for the response.
    /// `None` if a crash came first.
    fn ask(&mut self, of: Option<&Target>, frame: Bytes) -> Result<Option<Bytes>, Violation>;
}

/// Reads all partitions and checks them against the histories. Stops early if a crash is due.
pub fn audit(of: &mut impl Audited, targets: &[Target]) -> Result<Vec<(Target, Audit)>, Violation> {
    let mut audits = Vec::new();
    audit_topics(of)?;
    for target in targets {
        if of.shared().topics.get(&target.0) != Some(&Some(true)) {
            continue;
        }
        let Some(audit) = read_partition(of, target)? else { break };
        let history = of.shared().history(target);
        AckedIsDurable::check(history, &audit)?;
        CommittedStays::check(history, &audit)?;
        OrderKept::check(history, &audit)?;
        audits.push((target.clone(), audit));
    }
    Ok(audits)
}

/// Checks that created topics exist and deleted ones do not. As in Kafka, other gateways may learn
/// of a change later than the one that acknowledged it.
fn audit_topics(of: &mut impl Audited) -> Verdict {
    let request = MetadataRequest { topics: None, ..Default::default() };
    let mut wrong = None;
    for _ in 0..RETRIES_MAX {
        let Some(response) = call(of, None, &request, 9)? else { return Ok(()) };
        wrong = of.shared().topics.iter().find_map(|(name, expected)| {
            let there = response.topics.iter().any(|topic| topic.name.as_ref() == Some(name));
            let wrong = expected.is_some_and(|expected| expected != there);
            wrong.then(|| format!("topic {name}: there {there}, expected {expected:?}"))
        });
        if wrong.is_none() {
            break;
        }
    }
    wrong.map_or(Ok(()), AckedIsDurable::fails)
}

fn read_partition(of: &mut impl Audited, target: &Target) -> Result<Option<Audit>, Violation> {
    let Some(log_start) = log_start(of, target)? else { return Ok(None) };
    let mut audit = Audit { log_start, ..Audit::default() };
    let mut from = log_start;
    let mut retries = 0;
    loop {
        let offsets = [(target.clone(), from)];
        let mut request = fetch_request(of.rng(), &offsets, &Leaders::new());
        request.max_wait_ms = 0;
        let Some(response) = call(of, Some(target), &request, 11)? else { return Ok(None) };
        let data = response.responses.first().and_then(|topic| topic.partitions.first());
        let Some(data) = data else {
            return lost(format!("{target:?} is missing in the answer"));
        };
        if data.error_code == ErrorCode::NONE {
            audit.high_watermark = data.high_watermark;
        }
        match take_partition(of.shared(), target, from, &Floor::default(), data)? {
            // It was trimmed while the audit read.
            Some((_, UNKNOWN)) => return read_partition(of, target),
            Some((batches, to)) => {
                audit.batches.extend(batches);
                from = to;
            }
            None if data.error_code == ErrorCode::NONE && from >= data.high_watermark => break,
            // An empty response without an error: the gateway restarted the partition during the
            // read.
            None if retries < RETRIES_MAX => retries += 1,
            None => return lost(format!("{target:?} has nothing at {from}: {data:?}")),
        }
    }
    Ok(Some(audit))
}

fn log_start(of: &mut impl Audited, target: &Target) -> Result<Option<i64>, Violation> {
    for _ in 0..RETRIES_MAX {
        let Some(response) = call(of, Some(target), &start_request(target), 5)? else {
            return Ok(None);
        };
        if let Some(start) = take_start(of.shared(), target, &response)? {
            return Ok(Some(start));
        }
    }
    lost(format!("{target:?} never tells its start"))
}

/// Sends a request and waits for the response. `None` if a crash came first.
pub fn call<R: Request>(
    of: &mut impl Audited,
    target: Option<&Target>,
    request: &R,
    version: i16,
) -> Result<Option<R::Response>, Violation> {
    let frame = unframed(&encode_request(request, version, 1, None));
    let answer = of.ask(target, frame)?;
    answer.map(|frame| read::<R>(&frame, version)).transpose()
}

fn lost<T>(what: String) -> Result<T, Violation> {
    Err(Violation { checker: "AckedIsDurable", what })
}

impl NodeRun {
    /// Reads all partitions, and updates their histories.
    pub fn audit(&mut self) -> Verdict {
        self.paused = true;
        self.audit_conn = self.connect(None);
        for (target, audit) in audit(self, &population::targets())? {
            self.shared.history(&target).learn(&audit, false);
        }
        self.compare_users(true)?;
        self.paused = false;
        Ok(())
    }

    /// Checks all state that a client can read against the users' acknowledged changes. Stops early
    /// if a crash is due. Only a restart resolves unacknowledged changes.
    pub fn compare_users(&mut self, started: bool) -> Verdict {
        self.paused = true;
        while !self.crash_due && self.clients.iter().any(|client| !client.asked.is_empty()) {
            self.step()?;
        }
        self.audit_conn = self.connect(None);
        for index in 0..self.clients.len() {
            let Role::User(user) = &self.clients[index].role else { continue };
            let prefix = user.prefix.clone();
            let Some(seen) = read_all(self, &prefix)? else { break };
            let at =
                Moment { true_ms: self.wall.true_ms(self.world.now), short: self.shared.short };
            if let Role::User(user) = &mut self.clients[index].role {
                user.compare(&seen, started, at)?;
            }
        }
        self.paused = false;
        Ok(())
    }
}

impl Audited for NodeRun {
    fn shared(&mut self) -> &mut Shared {
        &mut self.shared
    }

    fn rng(&mut self) -> &mut Rng {
        &mut self.world.rng
    }

    fn ask(&mut self, _: Option<&Target>, frame: Bytes) -> Result<Option<Bytes>, Violation> {
        if self.crash_due {
            return Ok(None);
        }
        let conn = self.audit_conn;
        self.send(conn, frame);
        loop {
            if let Some(frame) = self.heard.get_mut(&conn).and_then(Vec::pop) {
                return Ok(Some(frame));
            }
            if self.crash_due {
                return Ok(None);
            }
            self.step()?;
        }
    }
}
