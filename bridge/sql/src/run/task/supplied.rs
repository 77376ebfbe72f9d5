//! Lets a task read records that its caller supplies, on a gateway that [serves alone].
//!
//! [serves alone]: crate::run::alone

use super::Task;
use crate::access::Access;
use crate::engine::Steps;
use crate::run::clock::Feed;
use crate::run::cursor::Cursor;
use crate::run::schemas::Schemas;
use weir_client::{Fetched, RecordCursor};

impl Task {
    pub fn cursors(&self) -> &[Cursor] {
        self.inputs.cursors()
    }

    /// Continues a partition at an offset, unless it is beyond that.
    pub fn skip_to(&mut self, cursor: usize, offset: i64) {
        let cursor = self.inputs.cursor(cursor);
        if offset > cursor.position().offset {
            cursor.release();
            cursor.jump(offset);
        }
    }

    /// Takes the place of a fetch. Once the response's high watermark is reached, everything that
    /// has arrived before the uptime `covered` has been read.
    pub fn supply(&mut self, cursor: usize, response: Fetched, covered: i64) {
        let cursor = self.inputs.cursor(cursor);
        let offset = cursor.position().offset;
        cursor.note_request(covered);
        cursor.fill(RecordCursor::new(response, offset), true);
    }

    /// Does the part of [`Task::fill`] that concerns no records.
    pub async fn prepare(&mut self, feeds: &[Option<Feed>]) {
        self.inputs.set_feeds(feeds);
        self.processor.schemas.look_up().await;
    }

    /// Stops the timers of the sensors that the gateway with this slot has not heard last.
    pub fn hear_only(&mut self, gateway: u8) {
        let it = &mut self.processor;
        Steps::new(&it.plan, &mut it.state, &it.meter, &mut |_| {}).hear_only(gateway);
    }

    pub fn awaits_schema(&self) -> bool {
        self.processor.schemas.is_looking_up()
    }

    /// Makes records that name a schema unreadable, so that none holds up the others.
    pub fn forgo_schemas(&mut self, access: Access) {
        self.processor.schemas = Schemas::new(None, access);
    }
}
