//! Notices that the readings no longer have a field on which an alarm depends.
//!
//! Most sensors of a topic never had the field, so only the last one that had it is followed. Some
//! devices send each field in a message of its own, so its usual run of readings without the field
//! is learned.

use serde::{Deserialize, Serialize};

use crate::engine::Sighting;
use crate::eval::Row;
use crate::meter::Meter;
use crate::plan::{Plan, Probe, Remarks};
use crate::sql::ast::Trigger;
use crate::value::Value;
use weir_value::sensor::Role;

/// A field is gone after this many readings without it, plus a multiple of the usual run.
const MISSES_MIN: u32 = 5;
const USUAL_RUNS: u32 = 20;

/// Once that sensor is retired, the others have this long to show that they have the field.
const RETIRED_MS: i64 = 86_400_000;

pub struct Fields(Vec<(Probe, FieldUse)>);

/// The recent use of one field. It is stored with a query's progress.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct FieldUse {
    name: String,
    /// A hash of the last sensor that had it. `None` until one has had it without being in alarm,
    /// since a field such as an error code exists only then.
    sensor: Option<u32>,
    retired_ms: Option<i64>,
    misses: u32,
    usual_misses: u32,
    is_gone: bool,
}

impl Fields {
    pub fn new(plan: &Plan, saved: &[FieldUse]) -> Fields {
        let resume = |probe: Probe| {
            let known = saved.iter().find(|it| it.name == probe.name()).cloned();
            let name = probe.name().into();
            (probe, known.unwrap_or(FieldUse { name, ..FieldUse::default() }))
        };
        Fields(Remarks::of_alarm(plan).into_iter().map(resume).collect())
    }

    /// Examines a row of the first input.
    pub fn inspect(&mut self, plan: &Plan, row: &[Value<'_>], new: &Sighting, meter: &Meter) {
        let Sighting { sensor, stamp, .. } = *new;
        match new.role {
            Role::Retirement => return self.retire(sensor, stamp),
            Role::Reading if !new.is_merged && !self.0.is_empty() => {}
            _ => return,
        }
        // The query itself decides whether the record is doubtful.
        let (mark, doubt) = (meter.mark(), meter.doubt());
        let is_raised = || {
            let trigger = plan.alarm.as_ref().map(|it| &it.trigger);
            let row = Row::new(row, meter);
            matches!(trigger, Some(Trigger::Alarm { raise, .. }) if raise.holds(row))
        };
        if !plan.excludes(0, row, meter) {
            for (probe, field) in &mut self.0 {
                match probe.is_met(row, meter) {
                    _ if meter.overrun().is_some() => {}
                    true if field.sensor.is_some() || !is_raised() => field.note_present(sensor),
                    true => {}
                    false => field.note_absent(sensor, stamp),
                }
            }
        }
        meter.release_to(mark);
        meter.note_doubt(doubt);
    }

    fn retire(&mut self, sensor: u32, stamp: i64) {
        for (_, field) in self.0.iter_mut().filter(|it| it.1.sensor == Some(sensor)) {
            field.retired_ms.get_or_insert(stamp);
        }
    }

    pub fn uses(&self) -> impl Iterator<Item = &FieldUse> {
        self.0.iter().map(|(_, field)| field)
    }
}

impl FieldUse {
    /// Returns the name of the first field that is gone.
    pub fn first_gone<'f>(all: impl IntoIterator<Item = &'f FieldUse>) -> Option<&'f str> {
        all.into_iter().find(|it| it.is_gone).map(|it| &*it.name)
    }

    fn note_present(&mut self, sensor: u32) {
        // One long run is soon forgotten if every reading after it has the field.
        let run = if self.retired_ms.is_none() { self.misses } else { 0 };
        self.usual_misses = run.max(self.usual_misses - self.usual_misses.div_ceil(4));
        (self.sensor, self.retired_ms, self.misses, self.is_gone) = (Some(sensor), None, 0, false);
    }

    fn note_absent(&mut self, sensor: u32, stamp: i64) {
        if self.sensor == Some(sensor) || self.retired_ms.is_some_and(|it| stamp > it + RETIRED_MS)
        {
            self.misses = self.misses.saturating_add(1);
            self.is_gone = self.misses.saturating_sub(MISSES_MIN - 1)
                > self.usual_misses.saturating_mul(USUAL_RUNS);
        }
    }
}
