//! One running query: reads its inputs, passes the rows through its plan, and keeps its time.
//!
//! [`Task::fill`] does the I/O and [`Task::work`] the rest, so that a caller can check permissions
//! in between. State and positions agree whenever neither is running, until `work` fails.

mod alarms;
mod edit;
mod fields;
mod records;
mod supplied;
mod time;

pub use alarms::MERGE_PAUSE_MS;
pub use fields::FieldUse;

use std::rc::Rc;
use std::time::{Duration, Instant};

use super::clock::{Clock, Feed, LONG_AGO, Moment};
use super::cursor::{Cursor, OPEN_MAX};
use super::inputs::Inputs;
use super::schemas::Schemas;
use crate::access::Access;
use crate::catalog::{InputPositions, Position, Progress};
use crate::engine::{END, Emitted, Provenance, State, Steps, clear_table};
use crate::format::Record;
use crate::meter::{Meter, Overrun};
use crate::plan::{Mode, Plan};
use crate::source::Format;
use crate::status::Counters;
use crate::value::Value;
use weir_client::{Client, FetchFrom, Place};
use weir_net::budget::{Budget, Pool, Shortage};
use weir_net::runtime::within;
use weir_schema::Registry;

/// The time slice of a query. It is longer if fetching and decompressing the records took long.
const TURN: Duration = Duration::from_millis(10);
const TURN_MAX: Duration = Duration::from_millis(200);

/// The time is checked after this many steps. A record takes one for each byte, and at least the
/// second number.
const CHECK_STEPS: usize = 32 << 10;
const RECORD_STEPS: usize = 256;

/// The space that a lone reading takes in the log, beside its key and value.
const RECORD_OVERHEAD: usize = 160;

/// Receives what a query emits.
pub trait Output {
    /// Returns false if the result is too large to be taken.
    fn result(&mut self, emitted: &Emitted<'_>, meter: &Meter) -> bool;

    /// Takes a record of a topic that is late, or unreadable for some reason.
    fn set_aside(&mut self, topic: &str, record: &Record<'_>, reason: Option<&str>, meter: &Meter);

    /// Sees each decoded row of an input, and returns whether the query should process it.
    fn inspect(&mut self, _input: usize, _row: &[Value<'_>], _meter: &Meter) -> bool {
        true
    }

    /// Notes that a result is missing.
    fn drop_result(&mut self, _reason: &str, _meter: &Meter) {}

    /// The memory of the results that have not been passed on.
    fn bytes(&self) -> usize;

    /// Whether the query should pause until the results so far have been passed on.
    fn is_full(&self) -> bool;
}

pub struct Task {
    inputs: Inputs,
    processor: Processor,
    /// The memory that the next record was refused.
    lacking: Option<(Pool, Shortage)>,
    /// Whether fetched records have been dropped since the last fetch.
    has_released: bool,
    read_bytes: u64,
    slice: Slice,
    timers: time::Timers,
    past: alarms::Past,
}

/// The reason why a turn has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Turn {
    /// There is more to do right away.
    More,
    /// It has read everything that it can.
    Idle,
    /// The next record needs memory that is in use.
    Starved,
}

/// The time of one turn.
struct Slice {
    start: Instant,
    length: Duration,
    /// The steps since the clock was read.
    steps: usize,
}

struct Processor {
    plan: Rc<Plan>,
    state: State,
    meter: Meter,
    /// Whether the current record may have changed the state, so that it cannot be read again.
    is_applying: bool,
    /// Whether a result may have been dropped in this turn.
    has_lost_result: bool,
    /// Whether the current record only fills a table, and causes no result.
    is_reloading: bool,
    provenance: Provenance,
    schemas: Schemas,
    clock: Clock,
    counters: Counters,
    fields: fields::Fields,
    since_ms: Option<i64>,
    /// For each input, whether anything is read from its values.
    needs_value: Vec<bool>,
}

/// The outcome of processing a record.
enum RecordOutcome {
    /// It has this time, unless it does not count, and is in all its windows or not.
    Read(Option<i64>, bool),
    /// Its schema must be looked up first, or the meter is overrun.
    Pending,
}

/// Reserves the memory that a task needs before it reads anything.
pub fn meter(budget: &Budget, plan: &Plan, inputs: &[InputPositions]) -> Result<Meter, Shortage> {
    Meter::new(budget, fixed_bytes(plan, inputs.iter().map(|it| it.partitions.len()).sum()))
}

/// A position is also in the last commit and in the next one.
fn fixed_bytes(plan: &Plan, partitions: usize) -> usize {
    let open = if plan.window().is_some() { 2 * OPEN_MAX * size_of::<(i64, i64)>() } else { 0 };
    plan.bytes + partitions * (size_of::<Cursor>() + 2 * size_of::<Position>() + 3 * open)
}

impl Task {
    pub fn new(
        (plan, meter): (Rc<Plan>, Meter),
        progress: &Progress,
        since_ms: Option<i64>,
        (registry, access): (Option<Registry>, Access),
    ) -> Task {
        let needs_value = plan.inputs.iter().map(|input| {
            input.source.format != Format::Auto
                || input.reads.iter().any(|it| it.origin.is_in_value())
        });
        let mut state = State::default();
        // This entry is part of the memory that every query has.
        Steps::new(&plan, &mut state, &Meter::for_steps(usize::MAX), &mut |_| {}).open_total();
        let clock = Clock::new(progress.clock, Moment::now());
        if plan.watches_silence() {
            *state.outages_mut() = progress.outages.clone();
            clock
                .time_off(progress.clock)
                .into_iter()
                .for_each(|it| state.outages_mut().note_off(it));
        }
        let mut inputs = Inputs::new(&plan, &progress.inputs);
        let horizon = progress.clock.and_then(|saved| saved.horizon);
        inputs.resume_at(horizon.map_or(LONG_AGO, |time| clock.uptime_at(time)));
        Task {
            inputs,
            timers: time::Timers::new(progress),
            past: alarms::Past::default(),
            processor: Processor {
                state,
                meter,
                is_applying: false,
                has_lost_result: false,
                is_reloading: false,
                provenance: Provenance::default(),
                schemas: Schemas::new(registry, access),
                clock,
                counters: progress.counters,
                fields: fields::Fields::new(&plan, &progress.fields),
                since_ms,
                needs_value: needs_value.collect(),
                plan,
            },
            lacking: None,
            has_released: false,
            read_bytes: 0,
            slice: Slice { start: Instant::now(), length: TURN, steps: 0 },
        }
    }

    pub fn state(&mut self) -> &mut State {
        &mut self.processor.state
    }

    /// Applies a saved change of the state. [`Task::overrun`] tells whether all of them fitted.
    pub fn load(&mut self, key: &[u8], saved: Option<(i64, &[u8])>) {
        self.processor.state.load(key, saved, &self.processor.meter);
    }

    pub fn overrun(&self) -> Option<Overrun> {
        self.processor.meter.overrun()
    }

    pub fn state_bytes(&self) -> usize {
        self.processor.state.counted_bytes()
    }

    /// The size of all that a commit may copy, which includes the clocks.
    pub fn saved_bytes_max(&self) -> usize {
        self.processor.state.bytes()
    }

    pub fn counters(&self) -> Counters {
        self.processor.counters
    }

    /// The field of its alarm that the readings no longer have.
    pub fn missing_field(&self) -> Option<&str> {
        FieldUse::first_gone(self.processor.fields.uses())
    }

    /// Writes its positions and counters into the progress that is about to be committed.
    pub fn save(&mut self, progress: &mut Progress) {
        let Processor { state, clock, counters, plan, .. } = &self.processor;
        if plan.window().is_some() {
            let oldest = state.oldest_generation();
            self.inputs.streams().for_each(|cursor| cursor.close_windows(oldest));
        }
        (progress.inputs, progress.counters) = (self.inputs.positions(), *counters);
        progress.fields = self.processor.fields.uses().cloned().collect();
        progress.is_in_history = self.past.is_in_history();
        progress.outages.clone_from(state.outages());
        progress.state_bytes = state.counted_bytes() as u64;
        progress.clock = Some(clock.save(self.inputs.horizon()));
    }

    pub fn damaged_count(&self) -> u64 {
        self.inputs.cursors().iter().map(Cursor::damaged_count).sum()
    }

    pub fn lag(&self) -> u64 {
        self.inputs.cursors().iter().map(|cursor| cursor.lag()).sum()
    }

    /// Its place in each partition, by input and partition.
    pub fn places(&self) -> impl Iterator<Item = ((usize, i32), Place)> {
        self.inputs.cursors().iter().map(|it| ((it.input(), it.partition()), it.place()))
    }

    /// Returns the size of the records that it has read since the last call.
    pub fn take_read_bytes(&mut self) -> u64 {
        std::mem::take(&mut self.read_bytes)
    }

    /// The memory of the records that have been fetched but not read.
    pub fn buffered_bytes(&self) -> usize {
        self.inputs.buffered_bytes()
    }

    /// Drops those records, so that other tasks can use the memory.
    pub fn release(&mut self) {
        self.has_released |= self.buffered_bytes() > 0;
        self.inputs.release();
    }

    /// Returns the memory of removed state, and of the results that have been passed on.
    pub fn settle(&mut self, output: &dyn Output) {
        self.processor.meter.settle(self.processor.state.shrink(), output.bytes());
        self.processor.meter.shrink_clocks(self.processor.state.clock_bytes());
    }

    pub fn awaited(&self) -> impl Iterator<Item = FetchFrom> {
        self.inputs.awaited()
    }

    /// Whether a bounded query has emitted everything.
    pub fn is_finished(&self) -> bool {
        self.has_read_all() && self.processor.state.next_due() > END
    }

    /// The reason why it waits for a schema, if it does.
    pub fn obstacle(&self) -> Option<&str> {
        self.processor.schemas.obstacle()
    }

    pub fn set_access(&mut self, access: Access) {
        self.processor.schemas.set_access(access);
    }

    /// Fetches records and schemas, and waits for memory for about `patience` if it must.
    /// [`Task::work`] may be called even after an error. `feeds` has the progress of the queries
    /// that write to each input.
    pub async fn fill(
        &mut self,
        client: &Client,
        feeds: &[Option<Feed>],
        patience: Duration,
    ) -> weir_client::Result<()> {
        self.processor.schemas.look_up().await;
        self.check_site(client).await;
        let (start, missed) = (Instant::now(), &mut self.processor.counters.missed);
        let outcome = self.inputs.fill(client, feeds, missed, patience).await;
        let repeated = if std::mem::take(&mut self.has_released) { 3 } else { 1 };
        self.slice.length = (start.elapsed() * repeated).clamp(TURN, TURN_MAX);
        for input in self.inputs.take_replaced() {
            let Processor { plan, state, meter, .. } = &mut self.processor;
            clear_table(plan, state, input, meter);
        }
        if let Some((Pool::Work, shortage)) = self.lacking.take() {
            let budget = client.budget();
            if let Some(Ok(granted)) =
                within(patience, budget.reserve(Pool::Work, shortage.bytes)).await
            {
                self.processor.meter.adopt(granted);
            }
        }
        outcome
    }

    /// Works for one turn. After an error, the task must be dropped.
    pub fn work(
        &mut self,
        output: &mut dyn Output,
        state_bytes_max: usize,
    ) -> Result<Turn, Overrun> {
        let processor = &mut self.processor;
        processor.meter.limit_state(state_bytes_max);
        processor.clock.start_turn(Moment::now());
        self.inputs.start_turn(processor.clock.moment());
        (self.slice.start, processor.is_applying) = (Instant::now(), false);
        let fixed = fixed_bytes(&processor.plan, self.inputs.cursors().len());
        let has_more = processor.meter.set_fixed(fixed) && self.advance(output);
        let turn = match self.overrun() {
            Some(it @ Overrun::Memory(pool, shortage))
                if it.is_temporary() && !self.processor.is_applying =>
            {
                self.processor.meter.forgive();
                self.lacking = Some((pool, shortage));
                Turn::Starved
            }
            Some(overrun) => return Err(overrun),
            None if self.obstacle().is_some() => Turn::Idle,
            None if has_more => Turn::More,
            None if self.inputs.is_starved() => Turn::Starved,
            None => Turn::Idle,
        };
        self.end_turn(output);
        Ok(turn)
    }

    fn end_turn(&mut self, output: &dyn Output) {
        if std::mem::take(&mut self.processor.has_lost_result) {
            self.inputs.streams().for_each(Cursor::leave_out_open);
        }
        self.settle(output);
    }

    /// Returns whether there is more to do right away.
    fn advance(&mut self, output: &mut dyn Output) -> bool {
        let mut has_moved = self.inputs.has_moved();
        if !self.refresh(output) || !self.run_timers(output) {
            return true;
        }
        loop {
            if !self.make_room(output) {
                return true;
            }
            let Some(index) = self.inputs.next() else { break };
            let Some(steps) = self.read(index, output) else { return true };
            has_moved = true;
            if self.slice.is_over(steps) {
                return true;
            }
        }
        !self.run_timers(output)
            || has_moved && !self.inputs.cursors().iter().all(|it| it.is_at_end())
    }

    fn has_read_all(&self) -> bool {
        self.inputs.cursors().iter().all(|cursor| cursor.is_finished())
            && self.processor.plan.mode == Mode::Bounded
    }

    /// Reads the next record of a partition, and returns its steps, or `None` if it must wait.
    fn read(&mut self, index: usize, output: &mut dyn Output) -> Option<usize> {
        let plan = &self.processor.plan;
        let is_shared = plan.pairing.is_some()
            || plan.grouping.as_ref().is_some_and(|it| it.window.is_some() && !it.is_per_key);
        let receipt = self.inputs.receipt(index, is_shared);
        self.processor.provenance = self.provenance(index, receipt.is_merged);
        let (cursor, processor) = (self.inputs.cursor(index), &mut self.processor);
        let (position, counters) = (cursor.position(), processor.counters);
        processor.meter.start();
        let (input, (record, malformed)) = (cursor.input(), cursor.record());
        let bytes = [record.key, record.value].iter().flatten().map(|it| it.len()).sum::<usize>();
        processor.is_reloading = position.reloads(record.offset);
        let source = (input, receipt, record.offset < position.history_end);
        let taken = match malformed {
            Some(_) => Err("its batch is malformed or too large".into()),
            None => processor.take(source, &record, output),
        };
        let steps = bytes + processor.meter.spent();
        let taken = processor.forgive_excess(counters).map_or(taken, |reason| Err(reason.into()));
        let taken = taken.unwrap_or_else(|reason| {
            let topic = &processor.plan.inputs[input].source.topic;
            output.set_aside(topic, &record, Some(&reason), &processor.meter);
            processor.skip_unreadable(malformed.unwrap_or(1))
        });
        if processor.meter.overrun().is_some() {
            processor.counters = counters;
            return None;
        }
        processor.is_applying = false;
        let RecordOutcome::Read(time, is_taken) = taken else { return None };
        time.into_iter().for_each(|time| cursor.set_time(time));
        match processor.plan.window() {
            Some(_) if is_taken => cursor.open_window(processor.state.generation()),
            Some(_) => cursor.leave_out(),
            None => {}
        }
        cursor.advance();
        self.read_bytes += (bytes + RECORD_OVERHEAD) as u64;
        Some(steps)
    }
}

impl Slice {
    fn is_over(&mut self, steps: usize) -> bool {
        self.steps += steps.max(RECORD_STEPS);
        self.steps >= CHECK_STEPS && {
            self.steps = 0;
            self.start.elapsed() >= self.length
        }
    }
}
