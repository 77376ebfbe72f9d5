//! Deletes subjects and versions: first softly, which keeps their ids readable, then permanently.

use serde_json::json;

use super::route::Which;
use super::{Call, Outcome, Response, commit, error};
use crate::state::{Entry, Record};

impl Call<'_> {
    pub(super) fn delete_subject(&self, subject: &str) -> Outcome {
        let versions = self.state.versions(subject);
        let last = versions.last().ok_or_else(|| error::subject_not_found(subject))?;
        let live: Vec<u32> =
            versions.iter().filter(|each| !each.is_deleted).map(|each| each.number).collect();
        let is_permanent = self.query.flag("permanent");
        if !is_permanent && live.is_empty() {
            let message = format!(
                "Subject '{subject}' was soft deleted. Set permanent=true to delete permanently"
            );
            return Err(Response::error(40404, message));
        }
        self.require_writable(Some(subject))?;
        self.require_unreferenced(subject, None)?;
        if !is_permanent {
            return commit(json!(live), vec![Record::delete_subject(subject, last.number)]);
        }
        if !live.is_empty() {
            let message = format!(
                "Subject '{subject}' was not deleted first before being permanently deleted"
            );
            return Err(Response::error(40405, message));
        }
        // The versions go last, so that a client can repeat a delete that was cut short.
        let mut records = vec![Record::highest_id(self.state.highest_id())];
        let scope = Some(subject);
        records.extend(self.state.config(scope).map(|_| Record::config(scope, None)));
        records.extend(self.state.mode(scope).map(|_| Record::mode(scope, None)));
        records.extend(versions.iter().rev().map(|each| Record::hard_delete(subject, each.number)));
        commit(versions.iter().map(|each| each.number).collect(), records)
    }

    pub(super) fn delete_version(&self, subject: &str, which: Which) -> Outcome {
        let is_permanent = self.query.flag("permanent");
        self.require_subject(subject, is_permanent || which != Which::Latest)?;
        let version = self.find_version(subject, which, is_permanent || which != Which::Latest);
        let version = version.ok_or_else(|| error::version_not_found(which))?;
        let number = version.number;
        if version.is_deleted && !is_permanent {
            let message = format!(
                "Subject '{subject}' Version {number} was soft deleted. Set permanent=true to \
                 delete permanently"
            );
            return Err(Response::error(40406, message));
        }
        self.require_writable(Some(subject))?;
        self.require_unreferenced(subject, Some(number))?;
        let records = if !is_permanent {
            vec![Record::schema(&Entry { deleted: true, ..version.entry(subject) })]
        } else if version.is_deleted {
            vec![Record::highest_id(self.state.highest_id()), Record::hard_delete(subject, number)]
        } else {
            let message = format!(
                "Subject '{subject}' Version {number} was not deleted first before being \
                 permanently deleted"
            );
            return Err(Response::error(40407, message));
        };
        commit(json!(number), records)
    }

    /// Fails if a schema that stays refers to this version, or to any version of the subject.
    fn require_unreferenced(&self, subject: &str, number: Option<u32>) -> Result<(), Response> {
        let referrer = self.state.referrers(subject).find(|(to, name, by)| {
            !by.is_deleted && number.map_or(*name != subject, |number| number == *to)
        });
        let Some((to, name, by)) = referrer else { return Ok(()) };
        let message = format!(
            "One or more references exist to the schema {{subject={subject},version={to}}}. \
             Delete version {} of subject '{name}' first.",
            by.number
        );
        Err(Response::error(42206, message))
    }
}
