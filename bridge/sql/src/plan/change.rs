//! Compares the plans before and after `CREATE OR REPLACE`, and decides what becomes of the state.
//!
//! Slots are numbered in the order in which a statement names them, so they are matched by their
//! meaning. The statement reports this comparison, and the engine carries it out.

use super::{ALARM, Alarm, Grouping, Input, Lag, Output, Plan};
use crate::eval::Expr;
use crate::format::Origin;
use crate::sql::ast::Trigger;
use crate::value::Type;

/// For each item of the new plan, its index in the old one.
pub type Mapping = Vec<Option<usize>>;

pub struct Change<'p> {
    pub old: &'p Plan,
    pub new: &'p Plan,
    /// The inputs that keep their positions.
    pub inputs: Mapping,
    pub slots: Mapping,
    /// For each new input, the columns of its stored rows.
    pub reads: Vec<Mapping>,
    /// `None` if groups and windows cannot continue.
    pub aggregates: Option<Mapping>,
    /// The columns of the dead band, if it continues.
    pub compared: Option<Mapping>,
    /// The starts of the keys of each `LAG` that continues.
    pub lags: Vec<&'p [u8]>,
    pub keeps_pairs: bool,
    pub keeps_alarms: bool,
    /// Whether the timers of `SILENT FOR` or `FOR` continue.
    pub keeps_timers: bool,
}

/// The outcome for one part of the state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Completes "It keeps".
    Kept(&'static str),
    Changed(String),
    /// Completes "It loses". No later record makes up for it.
    Lost(String),
}

impl<'p> Change<'p> {
    pub fn new(old: &'p Plan, new: &'p Plan) -> Change<'p> {
        let inputs = map([old, new], &|plan| {
            let of_input = |index: usize| (&plan.inputs[index].source.topic, role(plan, index));
            (0..plan.inputs.len()).map(|index| format!("{:?}", of_input(index))).collect()
        });
        let slots =
            map([old, new], &|plan| (0..plan.slots.len()).map(|it| slot_of(plan, it)).collect());
        let reads_of = |plan: &Plan, input: usize| -> Vec<String> {
            plan.inputs[input].reads.iter().map(|read| slot_of(plan, read.slot)).collect()
        };
        let reads = inputs.iter().enumerate().map(|(input, before)| {
            let before = before.map(|it| reads_of(old, it)).unwrap_or_default();
            reads_of(new, input).iter().map(|it| before.iter().position(|old| old == it)).collect()
        });
        let is_same = |a: &[Expr], b: &[Expr]| meanings(old, a) == meanings(new, b);
        let has_same_key = is_same(&old.key, &new.key);
        let alarms = old.alarm.as_ref().zip(new.alarm.as_ref()).filter(|_| has_same_key);
        let keeps_pairs = old.pairing.as_ref().zip(new.pairing.as_ref()).is_some_and(|(a, b)| {
            (0..2).all(|side| {
                inputs[side] == Some(side)
                    && is_same(&a.keys[side], &b.keys[side])
                    && time_of(old, side) == time_of(new, side)
            })
        });
        let has_band = has_same_key && old.dead_band.is_some() && new.dead_band.is_some();
        Change {
            reads: reads.collect(),
            lags: kept_lags(old, new),
            aggregates: map_aggregates(old, new),
            compared: has_band.then(|| map_compared(old, new)),
            keeps_alarms: alarms.is_some(),
            keeps_timers: alarms.is_some_and(|(a, b)| {
                b.duration() > 0
                    && is_silence(a) == is_silence(b)
                    && (is_silence(a) || time_of(old, 0) == time_of(new, 0))
            }),
            old,
            new,
            inputs,
            slots,
            keeps_pairs,
        }
    }

    /// Whether a table must be read again, because its stored rows lack something.
    pub fn reloads(&self, input: usize) -> bool {
        let is_stored = |plan: &Plan, it: usize| plan.inputs[it].is_lookup || plan.joins_tables();
        let Some(before) = self.inputs[input] else { return input == 0 && self.new.joins_tables() };
        is_stored(self.new, input)
            && (!is_stored(self.old, before)
                || self.reads[input].contains(&None)
                || self.old.inputs[before].source != self.new.inputs[input].source)
    }

    /// Returns the condition that raises the alarm, if it is another one than before.
    pub fn new_condition(&self) -> Option<&'p Expr> {
        let raise = |plan: &'p Plan| match &plan.alarm.as_ref()?.trigger {
            Trigger::Alarm { raise, .. } => Some(raise),
            Trigger::Silence(_) => None,
        };
        raise(self.new)
            .filter(|it| meanings(self.new, [*it]) != meanings(self.old, raise(self.old)))
    }

    /// `raised` is the number of alarms that are raised now.
    pub fn effects(&self, raised: usize) -> Vec<Effect> {
        use Effect::*;
        let (old, new, mut effects) = (self.old, self.new, Vec::new());
        for (index, input) in old.inputs.iter().enumerate() {
            match (self.inputs.contains(&Some(index)), input.is_lookup) {
                (true, false) => effects.push(Kept("its position")),
                (true, true) => effects.push(Kept("joined tables")),
                (false, false) => effects.push(Lost(format!(
                    "its position in {}, with any unread records",
                    input.source.name
                ))),
                (false, true) => {}
            }
        }
        effects.dedup();
        for (input, _) in new.inputs.iter().zip(&self.inputs).filter(|it| it.1.is_none()) {
            let note = format!("It reads {} from the next record on.", input.source.name);
            effects.extend((!input.is_lookup).then_some(Changed(note)));
        }
        if self.keeps_pairs {
            effects.push(Kept("the rows that wait for a partner"));
        } else if old.pairing.is_some() {
            effects.push(Lost("the rows that wait for a partner".into()));
        }
        old.grouping.iter().for_each(|grouping| self.describe_groups(grouping, &mut effects));
        old.alarm.iter().for_each(|alarm| self.describe_alarm(alarm, raised, &mut effects));
        effects.extend((!self.lags.is_empty()).then_some(Kept("the previous values of LAG")));
        if self.lags.len() < new.derived.all_lags().count() {
            effects.push(Changed("A new or changed LAG starts without previous values.".into()));
        }
        let lacks_reads = self.keeps_pairs && self.reads[..2].iter().any(|it| it.contains(&None));
        if lacks_reads || self.keeps_timers && self.slots.contains(&None) {
            effects.push(Changed("New columns are NULL in rows that are already waiting.".into()));
        }
        match &self.compared {
            Some(columns) if !columns.contains(&None) => effects.push(Kept("dead bands")),
            _ if old.dead_band.is_none() || new.dead_band.is_none() => {}
            _ => effects.push(Changed("Dead bands start over with each key's next row.".into())),
        }
        let has_stale_rows = meanings(old, &old.key) != meanings(new, &new.key)
            || filters(old) != filters(new) && !new.joins_tables();
        if old.emits_deletes && has_stale_rows {
            effects.push(Changed("Earlier rows stay until their key gets another result.".into()));
        }
        effects
    }

    fn describe_groups(&self, old: &Grouping, effects: &mut Vec<Effect>) {
        use Effect::*;
        let Some(aggregates) = &self.aggregates else {
            let early = "Open windows cannot be kept: they close early, with the readings so far.";
            return effects.push(match old.window {
                Some(_) => Changed(early.into()),
                None if self.new.window().is_some() => {
                    Changed("Running totals cannot be kept: windows take their place.".into())
                }
                None => Lost("its running totals".into()),
            });
        };
        effects.push(Kept(if old.window.is_some() { "open windows" } else { "running totals" }));
        if aggregates.contains(&None) {
            let is_dropped = |index| !aggregates.contains(&Some(index));
            effects.push(match old.window {
                Some(_) => Changed("New aggregates are NULL in the windows that are open.".into()),
                None if (0..old.aggregates.len()).any(is_dropped) => {
                    Lost("the totals of the aggregates that have changed".into())
                }
                None => Changed("New aggregates start with the next record.".into()),
            });
        }
    }

    fn describe_alarm(&self, old: &Alarm, raised: usize, effects: &mut Vec<Effect>) {
        use Effect::*;
        let changed = |text: &str| Changed(text.into());
        let alarms = raised_alarms(raised);
        match self.new.alarm.as_ref().filter(|_| self.keeps_alarms) {
            None if raised > 0 => effects.push(Lost(alarms)),
            None => effects.push(changed("Raised alarms cannot be kept, but it has none now.")),
            Some(new) if raised > 0 && old.emits_clear && !new.emits_clear => {
                effects.push(Lost(format!("the rows that would clear {alarms}")));
            }
            Some(_) => {
                effects.push(Kept("raised alarms"));
                if raised > 0 && filters(self.old) != filters(self.new) {
                    effects.push(changed("Only a row that passes the new filter clears an alarm."));
                }
            }
        }
        effects.push(match (is_silence(old), self.keeps_timers) {
            (true, true) => Kept("silence timers"),
            (true, false) => Lost("its silence timers".into()),
            _ if old.hold == 0 => return,
            (false, true) if self.new_condition().is_none() => Kept("the timers of FOR"),
            (false, true) => changed("The timers of FOR start over at each key's last row."),
            (false, false) => changed("The timers of FOR cannot be kept."),
        });
    }
}

impl Plan {
    /// Whether the keys of its state contain a field whose type is known only from the records.
    pub fn has_untyped_keys(&self) -> bool {
        let is_typed = |slot| self.read_of(slot).is_none_or(|(_, read)| read.kind != Type::Any);
        let groups = self.grouping.iter().flat_map(|it| &it.groups).map(|(group, _)| group);
        self.has_state() && !groups.chain(&self.key).all(|it| it.reads_only(&is_typed))
    }
}

pub fn raised_alarms(count: usize) -> String {
    format!("{count} raised alarm{}", if count == 1 { "" } else { "s" })
}

fn is_silence(alarm: &Alarm) -> bool {
    matches!(alarm.trigger, Trigger::Silence(_))
}

/// A window can do without a new aggregate only if its row is otherwise what it would have been.
fn map_aggregates(old: &Plan, new: &Plan) -> Option<Mapping> {
    let (a, b) = old.grouping.as_ref().zip(new.grouping.as_ref())?;
    let groups = |plan, of: &Grouping| meanings(plan, of.groups.iter().map(|it| &it.0));
    let shape = |of: &Grouping| of.window.map(|window| window.shape);
    if groups(old, a) != groups(new, b) || shape(a) != shape(b) {
        return None;
    }
    let mapping = map([old, new], &|plan| {
        let aggregates = plan.grouping.iter().flat_map(|it| &it.aggregates);
        aggregates.map(|(.., slot)| slot_of(plan, *slot)).collect()
    });
    let is_known =
        |slot| b.aggregates.iter().zip(&mapping).all(|(it, old)| it.2 != slot || old.is_some());
    let mut conditions = Vec::from_iter(&b.having);
    if let Some(Alarm { trigger: Trigger::Alarm { raise, clear }, .. }) = &new.alarm {
        conditions.extend([raise].into_iter().chain(clear));
    }
    let outputs = |plan: &Plan| meanings(plan, plan.outputs.iter().map(|it| &it.expr));
    let only_adds = conditions.iter().all(|it| it.reads_only(&is_known))
        && !map([new, old], &outputs).contains(&None);
    let can_continue = time_of(old, 0) == time_of(new, 0)
        && (a.emits_changes || !b.emits_changes)
        && (only_adds || !mapping.contains(&None));
    (a.window.is_none() || can_continue).then_some(mapping)
}

/// The aggregate of a previous window means nothing beside a window of another size.
fn kept_lags<'p>(old: &Plan, new: &'p Plan) -> Vec<&'p [u8]> {
    let shape = |plan: &Plan| plan.window().map(|window| window.shape);
    let of_results = new.derived.result_lags.iter().filter(|_| shape(old) == shape(new));
    let is_known = |lag: &&Lag| {
        old.derived.all_lags().any(|it| {
            it.prefix == lag.prefix && meanings(old, &it.partition) == meanings(new, &lag.partition)
        })
    };
    new.derived.lags.iter().chain(of_results).filter(is_known).map(|it| &it.prefix[..]).collect()
}

/// A dead band holds the values that consumers last saw under each name, whatever their formula.
fn map_compared(old: &Plan, new: &Plan) -> Mapping {
    let by = |text: &dyn Fn(&Plan, &Output) -> String| {
        map([old, new], &|plan| {
            plan.outputs.iter().filter(|it| it.is_compared).map(|it| text(plan, it)).collect()
        })
    };
    let (named, renamed) = (by(&|_, it| it.name.clone()), by(&|plan, it| meaning(plan, &it.expr)));
    named.into_iter().zip(renamed).map(|(named, renamed)| named.or(renamed)).collect()
}

/// Takes the last match, since an aggregated row has a group's slot filled, but not its column's.
fn map(plans: [&Plan; 2], items: &dyn Fn(&Plan) -> Vec<String>) -> Mapping {
    let [old, new] = plans.map(items);
    new.iter().map(|item| old.iter().rposition(|it| it == item)).collect()
}

/// Identifies a stream by its side, and a table by its topic, which may be joined more than once.
fn role(plan: &Plan, input: usize) -> (&str, usize) {
    let topic = &plan.inputs[input].source.topic;
    let earlier = plan.inputs[..input].iter().filter(|it| it.source.topic == *topic);
    if plan.inputs[input].is_lookup { (topic, earlier.count()) } else { ("", input) }
}

fn filters(plan: &Plan) -> Vec<String> {
    let having = plan.grouping.iter().flat_map(|it| &it.having);
    meanings(plan, plan.filter.iter().chain(having))
}

fn time_of(plan: &Plan, input: usize) -> Option<String> {
    let Input { source, time, computed_time, .. } = &plan.inputs[input];
    let computed = meanings(plan, computed_time.iter().map(|it| &it.expr));
    let rule = (&source.timestamp_format, &source.time_zone);
    time.map(|slot| format!("{} {computed:?} {rule:?}", slot_of(plan, slot)))
}

fn meanings<'e>(plan: &Plan, all: impl IntoIterator<Item = &'e Expr>) -> Vec<String> {
    all.into_iter().map(|expr| meaning(plan, expr)).collect()
}

/// Returns a text that is the same for two expressions only if their values are.
fn meaning(plan: &Plan, expr: &Expr) -> String {
    match expr {
        Expr::Constant(value) => format!("{value:?}"),
        Expr::Slot(slot) => slot_of(plan, *slot),
        Expr::Path(base, steps) => format!("{}{steps:?}", meaning(plan, base)),
        Expr::Arithmetic(first, rest) => {
            let rest = rest.iter().map(|(op, it)| format!(" {op:?} {}", meaning(plan, it)));
            format!("({}{})", meaning(plan, first), rest.collect::<String>())
        }
        Expr::Call(function, arguments) => {
            format!("{function:?}({})", meanings(plan, arguments).join(","))
        }
    }
}

fn slot_of(plan: &Plan, slot: usize) -> String {
    if let Some((index, read)) = plan.read_of(slot) {
        let origin = match &read.origin {
            Origin::Field(_) | Origin::Position(_) | Origin::Value => {
                Origin::Field(read.name.to_lowercase())
            }
            other => other.clone(),
        };
        // Equal numbers are the same key, whatever their type.
        let is_number = matches!(read.kind, Type::Bigint | Type::Double);
        let kind = if is_number { Type::Any } else { read.kind };
        return format!("{:?}", (role(plan, index), origin, kind));
    }
    if let Some(Grouping { groups, aggregates, .. }) = &plan.grouping {
        if let Some((group, _)) = groups.iter().find(|it| it.1 == slot) {
            return meaning(plan, group);
        }
        if let Some((aggregate, argument, _)) = aggregates.iter().find(|it| it.2 == slot) {
            return format!("{aggregate:?}[{}]", meaning(plan, argument));
        }
    }
    if let Some(lag) = plan.derived.all_lags().find(|lag| lag.slot == slot) {
        return format!("LAG{:?}[{}]", lag.prefix, meaning(plan, &lag.default));
    }
    if let Some(array) = plan.derived.array_of(slot) {
        return format!("EXPLODE[{}]", meaning(plan, array));
    }
    debug_assert!(slot <= ALARM, "the slot {} has no known meaning", plan.slots[slot]);
    plan.slots[slot].clone()
}
