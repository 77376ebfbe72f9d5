//! Plans a `SELECT` clause by clause, and rejects the combinations that have no meaning.

use super::bind::{Binder, NameContext, infer_types};
use super::scope::Scope;
use super::{
    ALARM, Alarm, GRACE_MS, Mode, Output, Pairing, Plan, Role, WINDOW_END, WINDOW_START, Window,
    columns, derived, joins, times,
};
use crate::error::{Error, Position, Result};
use crate::eval::{Expr, Function};
use crate::format::Origin;
use crate::limits::GROUPS_MAX;
use crate::source::{Format, Kind, Source};
use crate::sql::ast::{Aliased, Emit, Expression, Item, Name, Select, Term, Trigger};
use crate::value::{Type, Value};

type Aliases<'s> = &'s [(String, &'s Expression)];

/// `sources` defines the statement's inputs, in order. `format` is the output's format.
pub fn plan(select: &Select, sources: Vec<Source>, mode: Mode, format: Format) -> Result<Plan> {
    let mut plan = plan_clauses(select, sources, mode, format)?;
    derived::finish(&mut plan)?;
    if let Some((_, Emit::OnChange(band))) = select.emit {
        (plan.dead_band, plan.time_fields) = (Some(band), times::fields(&plan));
    }
    Ok(plan)
}

/// Plans reading only the key and the time of a source. Errors are at `position`.
pub fn plan_source(source: &Source, position: Position) -> Result<Plan> {
    let name = Name { text: source.name.clone(), position };
    let select = Select { sources: vec![Aliased { name, alias: None }], ..Select::default() };
    plan(&select, vec![source.clone()], Mode::Bounded, Format::Json)
}

fn plan_clauses(select: &Select, sources: Vec<Source>, mode: Mode, format: Format) -> Result<Plan> {
    check_clauses(select, mode)?;
    let mut binder = Binder::new(Scope::new(&select.sources, sources)?);
    times::of_inputs(&mut binder, select)?;
    let (pairing, lookups) = joins::plan(&mut binder, &select.joins)?;
    let filter = plan_filter(&mut binder, select)?;
    let aliases = columns::aliases(&select.items);
    let delay = pairing.as_ref().map_or(0, Pairing::span);
    plan_groups(&mut binder, select, &aliases, delay)?;

    let has_alarm = select.when.as_ref().is_some_and(|when| when.emits_clear);
    let place = NameContext { is_result: true, has_alarm, ..NameContext::default() };
    let mut outputs = columns::plan(&mut binder, &select.items, place)?;
    let place = NameContext { has_alarm: false, aliases: &aliases, ..place };
    binder.grouping.having = condition(&mut binder, select.having.as_ref(), place)?;
    let alarm = plan_alarm(&mut binder, select, place, delay)?;
    let order = plan_order(&mut binder, select, place)?;
    let is_grouped = check_grouping(&binder, select, mode)?;
    let key = plan_key(&mut binder, select, &mut outputs, (is_grouped, pairing.as_ref()))?;
    if format != Format::Text {
        add_implied_columns(&binder, &mut outputs, has_alarm);
    }
    let result_time = times::of_results(&mut binder, &select.timing, &mut outputs)?;
    let mut stored = outputs.iter().filter(|output| output.role != Role::Key);
    let is_whole = stored.all(|output| output.role == Role::Spread)
        && outputs.iter().any(|output| output.role == Role::Spread);
    let is_unchanged = is_whole && format == Format::Auto && binder.scope.inputs().len() == 1;
    let unchanged =
        is_unchanged.then(|| binder.scope.read(0, Origin::Stored, Type::Any, "value").0);

    let bytes = bytes_of(&binder, &outputs);
    let Binder { scope, mut grouping, derived, .. } = binder;
    let (mut inputs, slots) = scope.finish();
    lookups.iter().for_each(|lookup| inputs[lookup.input].is_lookup = true);
    let is_from_table = inputs[0].source.kind == Kind::Table && pairing.is_none();
    let mut key_reads = inputs[0].reads.iter().filter(|read| read.origin == Origin::Key);
    let keeps_key = key_reads.any(|read| key == [Expr::Slot(read.slot)]);
    grouping.emits_changes = match select.emit {
        Some((_, Emit::Changes)) => true,
        _ => grouping.window.is_none() && mode != Mode::Bounded,
    };
    let can_delete =
        if is_grouped { grouping.window.is_none() } else { is_from_table && keeps_key };
    Ok(Plan {
        emits_deletes: mode == Mode::Table && can_delete && alarm.is_none(),
        reads_latest: is_from_table && mode == Mode::Bounded,
        sets_grace: select.window.is_some_and(|(_, window)| window.grace.is_some())
            || select.joins.iter().any(|join| join.grace.is_some()),
        grouping: is_grouped.then_some(grouping),
        dead_band: None,
        time_fields: Vec::new(),
        result_time,
        derived,
        clock_runs: true,
        expects_merges: true,
        mode,
        slots,
        inputs,
        pairing,
        lookups,
        filter,
        alarm,
        key,
        outputs,
        unchanged,
        order,
        bytes,
    })
}

fn plan_filter(binder: &mut Binder, select: &Select) -> Result<Option<Expr>> {
    let filter = condition(binder, select.filter.as_ref(), NameContext::default())?;
    binder.derived.precedes_filter = binder.derived.position.is_some();
    binder.derived.filter_has_lag = !binder.derived.lags.is_empty();
    Ok(filter)
}

fn plan_order(
    binder: &mut Binder,
    select: &Select,
    place: NameContext<'_>,
) -> Result<Vec<(Expr, bool)>> {
    let mut order = Vec::new();
    for (expression, is_descending) in &select.order {
        let mut by = binder.bind(by_number(expression, select)?, place)?;
        infer_types(std::slice::from_mut(&mut by));
        order.push((by.0, *is_descending));
    }
    Ok(order)
}

/// Slots and reads copy the names of a source's columns.
fn bytes_of(binder: &Binder, outputs: &[Output]) -> usize {
    let scope = &binder.scope;
    let declared = scope.inputs().iter().flat_map(|input| &input.source.columns);
    let names = declared.map(|column| column.name.as_str());
    let names = names.chain((0..scope.slots_count()).map(|slot| scope.slot_name(slot)));
    let names = names.chain(outputs.iter().map(|output| output.name.as_str()));
    binder.bytes() + names.map(|name| size_of::<Output>() + 3 * name.len()).sum::<usize>()
}

fn condition(
    binder: &mut Binder,
    clause: Option<&Expression>,
    place: NameContext<'_>,
) -> Result<Option<Expr>> {
    clause.map(|expression| binder.condition(expression, place)).transpose()
}

/// Rejects the clauses that do not fit the kind of statement.
fn check_clauses(select: &Select, mode: Mode) -> Result<()> {
    let is_persistent = matches!(mode, Mode::Stream | Mode::Table);
    if let Some((first, _)) = select.order.first().filter(|_| mode != Mode::Bounded) {
        let message = "ORDER BY needs all rows, so it works only in a SELECT that does not follow";
        return Err(Error::invalid(first.position, message));
    }
    if let Some(extra) = select.groups.get(GROUPS_MAX) {
        let message = format!("GROUP BY takes at most {GROUPS_MAX} expressions");
        return Err(Error::invalid(extra.position, message));
    }
    if let Some((at, _)) = select.limit.filter(|_| is_persistent) {
        return Err(Error::invalid(at, "a persistent query never ends, so it takes no LIMIT"));
    }
    if let Some(name) = select.late_into.as_ref().filter(|_| !is_persistent) {
        return Err(Error::invalid(name.position, "LATE INTO works only in CREATE ... AS SELECT"));
    }
    Ok(())
}

/// Returns whether the query groups its rows.
fn check_grouping(binder: &Binder, select: &Select, mode: Mode) -> Result<bool> {
    let grouping = &binder.grouping;
    if grouping.groups.is_empty() && grouping.aggregates.is_empty() {
        if let Some((at, _)) = select.window {
            return Err(Error::invalid(at, "a window needs GROUP BY or an aggregate such as AVG"));
        }
        if let Some(having) = &select.having {
            let message = "HAVING needs GROUP BY or an aggregate: use WHERE to filter records";
            return Err(Error::invalid(having.position, message));
        }
        return Ok(false);
    }
    binder.check_grouped()?;
    if let Some(key) = &select.partition_by {
        let message = "GROUP BY sets the key, so the query takes no PARTITION BY";
        return Err(Error::invalid(key.position, message));
    }
    let never_ends = mode != Mode::Bounded;
    if let Some((at, Emit::Final)) = select.emit.filter(|_| never_ends && select.window.is_none()) {
        let message =
            "without a window, no result is ever final: add a WINDOW, or use EMIT CHANGES";
        return Err(Error::invalid(at, message));
    }
    if never_ends && binder.scope.inputs()[0].source.kind == Kind::Table {
        let message = "the changes of a table cannot be aggregated: aggregate the stream behind it";
        return Err(Error::invalid(select.sources[0].name.position, message));
    }
    Ok(true)
}

/// `delay` is the time for which a join can hold rows back.
fn plan_groups(
    binder: &mut Binder,
    select: &Select,
    aliases: Aliases<'_>,
    delay: i64,
) -> Result<()> {
    binder.grouping.window = select.window.map(|(_, window)| Window {
        shape: window.shape,
        grace: window.grace.unwrap_or(GRACE_MS) + delay,
    });
    for expression in &select.groups {
        let expression = by_number(expression, select)?;
        // In `SELECT MAX(x) AS x ... GROUP BY x`, the name can only mean the column.
        let by_alias = binder.bind(expression, NameContext { aliases, ..NameContext::default() });
        let (expr, _) = by_alias.or_else(|_| binder.bind(expression, NameContext::default()))?;
        let origin = if let Expr::Slot(slot) = expr { binder.scope.origin(slot) } else { None };
        binder.grouping.is_per_key |= delay == 0 && origin == Some((0, &Origin::Key));
        let slot = binder.scope.add_slot("group".into());
        binder.grouping.groups.push((expr, slot));
    }
    Ok(())
}

/// Replaces the number in `GROUP BY 1` or `ORDER BY 2` with that column.
fn by_number<'s>(expression: &'s Expression, select: &'s Select) -> Result<&'s Expression> {
    let Term::Literal(Value::Int(number)) = expression.term else { return Ok(expression) };
    let items = usize::try_from(number).ok().and_then(|count| select.items.get(..count));
    match items.filter(|items| items.iter().all(|item| matches!(item, Item::One(..)))) {
        Some([.., Item::One(column, _)]) => Ok(column),
        _ => Err(Error::invalid(expression.position, format!("SELECT lists no column {number}"))),
    }
}

fn plan_alarm(
    binder: &mut Binder,
    select: &Select,
    place: NameContext<'_>,
    delay: i64,
) -> Result<Option<Alarm>> {
    let Some(when) = &select.when else { return Ok(None) };
    let trigger = match &when.trigger {
        Trigger::Silence(duration) => Trigger::Silence(*duration),
        Trigger::Alarm { raise, clear } => Trigger::Alarm {
            raise: binder.condition(raise, place)?,
            clear: condition(binder, clear.as_ref(), place)?,
        },
    };
    let delay = binder.grouping.window.map_or(delay, Window::span);
    Ok(Some(Alarm { trigger, hold: when.hold, emits_clear: when.emits_clear, delay }))
}

/// Returns the key of the results, and marks the column that holds it.
fn plan_key(
    binder: &mut Binder,
    select: &Select,
    outputs: &mut [Output],
    (is_grouped, pairing): (bool, Option<&Pairing>),
) -> Result<Vec<Expr>> {
    let column = outputs.iter_mut().find(|output| output.name.eq_ignore_ascii_case("key"));
    let of_input = |input: usize| Expr::Slot(binder.scope.inputs()[input].key);
    let key = match (&select.partition_by, &column) {
        _ if is_grouped => {
            binder.grouping.groups.iter().map(|(_, slot)| Expr::Slot(*slot)).collect()
        }
        (Some(expression), _) => vec![binder.bind(expression, NameContext::default())?.0],
        (None, Some(column)) => vec![column.expr.clone()],
        (None, None) if pairing.is_some() => {
            vec![Expr::Call(Function::Coalesce, vec![of_input(0), of_input(1)])]
        }
        (None, None) => vec![of_input(0)],
    };
    if let Some(column) = column.filter(|column| key == std::slice::from_ref(&column.expr)) {
        (column.role, column.is_compared) = (Role::Key, false);
    }
    Ok(key)
}

fn add_implied_columns(binder: &Binder, outputs: &mut Vec<Output>, has_alarm: bool) {
    let has_window = binder.grouping.window.is_some();
    let shows_alarm = outputs.iter().any(|output| !output.expr.reads_only(&|slot| slot != ALARM));
    for (is_wanted, name, slot, kind) in [
        (has_window, "WINDOWSTART", WINDOW_START, Type::Timestamp),
        (has_window, "WINDOWEND", WINDOW_END, Type::Timestamp),
        (has_alarm && !shows_alarm, "ALARM", ALARM, Type::Boolean),
    ] {
        if is_wanted && (slot == ALARM || !columns::is_taken(outputs, name)) {
            columns::add(binder, outputs, name.into(), (Expr::Slot(slot), kind));
        }
    }
}
