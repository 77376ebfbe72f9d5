//! Lists the effective value of each key. A getter whose name ends in `_or` takes the default, so
//! that the list and the configuration cannot disagree about it.

use super::Section;
use crate::address::{Address, Style};
use crate::setting::{Setting, spell_bytes, spell_duration, spell_set};
use crate::tree::Source;
use std::fmt::Display;
use std::ops::RangeInclusive;
use std::time::Duration;

impl Section {
    /// Lists `value` for a key that has been read, in place of the text that was written.
    pub fn show(&self, key: &str, value: &dyn Display) {
        self.edit(key, &|setting| setting.value = value.to_string());
    }

    /// Lists only the part of a key's value that `public` returns.
    pub fn hide(&self, key: &str, public: fn(&str) -> String) {
        self.edit(key, &|setting| setting.hide(public));
    }

    /// Removes a key that has no effect from the list.
    pub fn omit(&self, key: &str) {
        let key = self.listed_key(key);
        self.listed.borrow_mut().retain(|setting| setting.key != key);
    }

    /// Returns the settings that this section and all related ones have read.
    pub fn take_settings(&self) -> Vec<Setting> {
        self.listed.take()
    }

    pub fn string_or(&mut self, key: &'static str, default: &str) -> String {
        let value = self.string(key).unwrap_or_else(|| default.into());
        self.shown(key, value)
    }

    pub fn boolean_or(&mut self, key: &'static str, default: bool) -> bool {
        let value = self.boolean(key).unwrap_or(default);
        self.shown(key, value)
    }

    /// The range must fit `T`.
    pub fn integer_or<T: TryFrom<i64> + Display>(
        &mut self,
        key: &'static str,
        range: RangeInclusive<i64>,
        default: T,
    ) -> T {
        let value = self.integer(key, range).and_then(|it| it.try_into().ok()).unwrap_or(default);
        self.shown(key, value)
    }

    /// The range must fit `T`.
    pub fn bytes_or<T: TryFrom<u64> + TryInto<u64> + Copy>(
        &mut self,
        key: &'static str,
        range: RangeInclusive<u64>,
        default: T,
    ) -> T {
        let value = self.bytes(key, range).and_then(|it| T::try_from(it).ok()).unwrap_or(default);
        self.show(key, &spell_bytes(value.try_into().unwrap_or(u64::MAX)));
        value
    }

    pub fn duration_or(
        &mut self,
        key: &'static str,
        range: RangeInclusive<Duration>,
        default: Duration,
    ) -> Duration {
        let value = self.duration(key, range).unwrap_or(default);
        self.show(key, &spell_duration(value));
        value
    }

    pub fn milliseconds_or(&mut self, key: &'static str, max: Duration, default: u64) -> u64 {
        let value = self.milliseconds(key, max).unwrap_or(default);
        self.shown(key, value)
    }

    pub fn address_or(&mut self, key: &'static str, style: Style, default: Address) -> Address {
        let value = self.address(key, style).unwrap_or(default);
        self.shown(key, value)
    }

    pub fn choice_or<T: Copy + PartialEq>(
        &mut self,
        key: &'static str,
        values: &[(&str, T)],
        default: T,
    ) -> T {
        let value = self.choice(key, values).unwrap_or(default);
        values.iter().filter(|it| it.1 == value).for_each(|(name, _)| self.show(key, name));
        value
    }

    /// Reads a list of strings whose order has no meaning. It is empty by default.
    pub fn unordered(&mut self, key: &'static str) -> Vec<String> {
        let items = self.strings(key).unwrap_or_default();
        self.show(key, &spell_set(&items));
        items
    }

    pub(super) fn shown<T: Display>(&self, key: &str, value: T) -> T {
        self.show(key, &value);
        value
    }

    /// Adds a key to the list, without a value.
    pub(super) fn list(&self, key: &str, source: Option<&Source>) {
        self.listed.borrow_mut().push(Setting::new(self.listed_key(key), source));
    }

    pub(super) fn listed_key(&self, key: &str) -> String {
        if self.label.is_empty() { key.into() } else { [&self.label, key].join(".") }
    }

    fn edit(&self, key: &str, change: &dyn Fn(&mut Setting)) {
        let key = self.listed_key(key);
        if let Some(setting) = self.listed.borrow_mut().iter_mut().rfind(|it| it.key == key) {
            change(setting);
        }
    }
}
