//! Gap markers: records on the target that state which source offsets will never arrive, and why.
//!
//! ```text
//! key       weir.gap
//! value     {"from":120,"to":180,"reason":"…"}     source offsets, `to` excluded
//! headers   weir.gap (the reason), weir.cluster, weir.topic, weir.partition, weir.offset (`from`)
//! ```
//!
//! The value of a marker for thinned records also has the fields of [`Thinned`]. A named site
//! adds `weir.site`, and in a shared topic the key is `<site>/weir.gap`.

use serde::{Deserialize, Serialize};
use weir_net::text::{Replacement, replace_controls};
use weir_protocol::batch::Builder;

use crate::origin::Origin;

/// The key of a marker, and the header that holds its reason.
pub const GAP: &str = "weir.gap";

/// Whether a key is that of a marker, with the names of any sites that it was mirrored from.
pub(super) fn is_marker_key(key: Option<&[u8]>) -> bool {
    key.and_then(|key| key.rsplit(|byte| *byte == b'/').next()) == Some(GAP.as_bytes())
}

/// A range of source offsets that is missing on the target.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub(super) struct Gap {
    pub from: i64,
    /// Exclusive.
    pub to: i64,
    pub reason: String,
}

/// The kind of reason for a gap, which decides what an operator can do about it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum GapCause {
    /// Retention, a full log or a client deleted the records.
    Deleted,
    Restored,
    /// The source's log has gone back without a restore.
    Truncated,
    Damaged,
    Recreated,
    /// The records had been mirrored from this site before.
    Returned,
    /// The target rejected the records, or they could not be unpacked.
    Rejected,
    /// A cause of a newer release.
    #[serde(other)]
    Unknown,
}

/// The extra fields of a marker for records that were skipped on purpose (see [`super::thin`]).
#[derive(Clone, Debug)]
pub(super) struct Thinned {
    /// The topic at the target whose rows summarise the records.
    pub table: String,
    /// Timestamps of the first and the last skipped record, if the source still has them.
    pub first_timestamp: Option<i64>,
    pub last_timestamp: Option<i64>,
}

impl Gap {
    /// Retention or DeleteRecords removed the records before they were sent.
    pub const TRIMMED: &str = "trimmed at the source before it was mirrored";
    /// The source's log ends before the mirrored position. The lost records are on the target.
    pub const TRUNCATED: &str = "the source lost records that the target has";
    /// The following offsets belong to a new history.
    pub const RESTORED: &str =
        "the source was restored from a backup; later records that were not mirrored yet are lost";
    /// Offsets are missing in a topic that is not compacted, so the source's disk has lost them.
    pub const DAMAGED: &str = "lost at the source to damage";
    /// The following records belong to a new topic of the same name.
    pub const RECREATED: &str = "the source topic was deleted and created again";
    /// Skipped on purpose; the source may still have the records.
    pub const THINNED: &str = "thinned: replaced by the rows of a table";
    /// The records have looped back.
    pub const RETURNED: &str = "its weir.cluster header says that it was mirrored before";

    /// `None` if nothing is lost.
    pub fn cause(&self) -> Option<GapCause> {
        Some(match self.reason.as_str() {
            Gap::THINNED => return None,
            Gap::TRIMMED => GapCause::Deleted,
            Gap::RESTORED => GapCause::Restored,
            Gap::TRUNCATED => GapCause::Truncated,
            Gap::DAMAGED => GapCause::Damaged,
            Gap::RECREATED => GapCause::Recreated,
            Gap::RETURNED => GapCause::Returned,
            _ => GapCause::Rejected,
        })
    }

    /// A marker between two topics or histories. Its range is empty, because the number of unsent
    /// records is no longer known.
    pub fn between(position: i64, reason: &str) -> Gap {
        Gap { from: position, to: position, reason: reason.into() }
    }

    pub fn write(&self, out: &mut Builder, at_ms: i64, origin: &Origin, thinned: Option<&Thinned>) {
        // A reason may contain a broker's error message, so it needs escaping for JSON.
        let reason = replace_controls(&self.reason, char::is_control, Replacement::Nothing);
        let (from, to, reason) = (self.from, self.to, serde_json::Value::String(reason));
        let more = thinned.map(Thinned::fields).unwrap_or_default();
        let value = format!(r#"{{"from":{from},"to":{to},"reason":{reason}{more}}}"#);
        let (partition, offset) = (origin.partition.to_string(), self.from.to_string());
        let mut headers = vec![(GAP, Some(self.reason.as_bytes()))];
        headers.extend(origin.headers(&partition, &offset));
        let key = origin.key(Some(GAP.as_bytes()));
        out.push(at_ms, key.as_deref(), Some(value.as_bytes()), &headers);
    }
}

impl Thinned {
    /// The JSON fields that follow the reason. A topic's name needs no escaping.
    fn fields(&self) -> String {
        let text = |time: Option<i64>| time.map_or("null".into(), |ms| ms.to_string());
        let (first, last) = (text(self.first_timestamp), text(self.last_timestamp));
        format!(r#","table":"{}","first_timestamp":{first},"last_timestamp":{last}"#, self.table)
    }
}
