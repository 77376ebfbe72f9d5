//! Decides whether a record that cannot be read matters to a query.
//!
//! All devices of a gateway share one topic, so a query meets payloads that were never meant for
//! it. Setting those aside would copy each to flash, and hide a real loss among false warnings.

use super::{Input, Plan};
use crate::eval::{Expr, Function, Row};
use crate::format::Origin;
use crate::meter::Meter;
use crate::sql::ast::Trigger;
use crate::value::Value;
use weir_value::sensor::is_control_topic;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bearing {
    /// The query has no use for it.
    None,
    /// Only its arrival counts.
    Arrival,
    /// A result may be missing because of it.
    Lost,
}

impl Plan {
    pub fn watches_silence(&self) -> bool {
        self.alarm.as_ref().is_some_and(|it| matches!(it.trigger, Trigger::Silence(_)))
    }

    /// Judges a row of which only the columns outside the value are filled. A record `is_foreign`
    /// if it is of another kind than the readings, such as a will or an undeclared binary payload.
    pub fn bearing(
        &self,
        input: usize,
        row: &[Value<'_>],
        is_foreign: bool,
        meter: &Meter,
    ) -> Bearing {
        if self.excludes(input, row, meter) {
            return Bearing::None;
        }
        if input == 0 && self.watches_silence() && self.grouping.is_none() {
            return Bearing::Arrival;
        }
        let (source, row) = (&self.inputs[input], Row::new(row, meter));
        let raise = self.alarm.iter().filter_map(|alarm| match &alarm.trigger {
            Trigger::Alarm { raise, .. } => Some(raise),
            Trigger::Silence(_) => None,
        });
        let is_named = self.filter.iter().chain(raise).any(|it| source.is_named_by(it, row));
        // Such a query would pass on any payload, whatever it has in it.
        let is_copied = self.alarm.is_none()
            && self.grouping.is_none()
            && source
                .reads
                .iter()
                .any(|it| matches!(it.origin, Origin::Value | Origin::Whole | Origin::Spelling))
            && self.filter.as_ref().is_none_or(|filter| filter.holds(row));
        if is_foreign && !is_named && !is_copied { Bearing::None } else { Bearing::Lost }
    }

    /// Whether `WHERE` asks for the topic of a will, a setting or a command: by its name, or by a
    /// pattern such as `tele/%/LWT`.
    pub fn names_topic(&self, row: &[Value<'_>], meter: &Meter) -> bool {
        let row = Row::new(row, meter);
        self.filter.as_ref().is_some_and(|filter| self.inputs[0].is_singled_out(filter, row))
    }

    /// Whether `WHERE` leaves a row out, whatever its value is.
    pub fn excludes(&self, input: usize, row: &[Value<'_>], meter: &Meter) -> bool {
        let (source, row) = (&self.inputs[input], Row::new(row, meter));
        // Without its partner, the other side of an outer join may pass the condition after all.
        input == 0
            && self.pairing.is_none()
            && self.filter.as_ref().is_some_and(|filter| source.is_excluded_by(filter, row))
    }
}

impl Input {
    fn is_excluded_by(&self, condition: &Expr, row: Row<'_>) -> bool {
        match condition {
            Expr::Call(Function::And, all) => all.iter().any(|it| self.is_excluded_by(it, row)),
            Expr::Call(Function::Or, all) => all.iter().all(|it| self.is_excluded_by(it, row)),
            _ => {
                let is_known = |it: &Origin| {
                    !it.is_in_value() && !matches!(it, Origin::Stored | Origin::Computed)
                };
                self.provides(condition, &is_known) && !condition.holds(row)
            }
        }
    }

    /// Whether a condition picks the row by its key or its MQTT topic.
    fn is_named_by(&self, condition: &Expr, row: Row<'_>) -> bool {
        use Function::{And, In, Like, Or};
        let picks = || {
            self.provides(condition, &|it| matches!(it, Origin::Key | Origin::MqttTopic))
                && condition.holds(row)
        };
        match condition {
            Expr::Call(And | Or, all) => all.iter().any(|it| self.is_named_by(it, row)),
            Expr::Call(In | Like, _) => picks(),
            _ => condition.as_equality().is_some() && picks(),
        }
    }

    fn is_singled_out(&self, condition: &Expr, row: Row<'_>) -> bool {
        match condition {
            Expr::Call(Function::And | Function::Or, all) => {
                all.iter().any(|it| self.is_singled_out(it, row))
            }
            Expr::Call(Function::Like, operands) => {
                matches!(&operands[1], Expr::Constant(Value::Text(it)) if is_control_topic(it))
                    && self.is_named_by(condition, row)
            }
            _ => self.is_named_by(condition, row),
        }
    }

    fn provides(&self, expr: &Expr, is_allowed: &dyn Fn(&Origin) -> bool) -> bool {
        expr.reads_only(&|slot| {
            self.reads.iter().any(|it| it.slot == slot && is_allowed(&it.origin))
        })
    }
}
