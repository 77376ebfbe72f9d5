//! What `weir backup` asks for. For administrators only: the log holds everything, also what
//! passwords are checked with.

use super::State;
use super::request::Query;
use super::response::{Response, json, text};
use crate::driver::Handle;
use crate::storage::backup::Manifest;
use crate::storage::{length, read_up_to};
use crate::text::moment::Moment;
use weir_core::log::inspect::bytes_of;

/// Of one answer, which is in memory.
pub const PIECE_BYTES: u32 = 1 << 20;

/// `/api/v1/backup`: which slots hold something. `/api/v1/backup/SLOT` with `seg_seq`, `at` and
/// `bytes`: what stands there.
pub async fn get(state: &State, path: &str, query: &Query) -> Response {
    let Some(slot) = path.strip_prefix('/') else {
        let medium_bytes = length(&state.parts.log).unwrap_or(u64::MAX);
        let now = Moment::now().0;
        let manifest = move |node: &Handle| node.look(|node| Manifest::of(node, now, medium_bytes));
        return json(&state.parts.node.ask(manifest).await);
    };
    let number = |name| query.get(name).and_then(|text: &str| text.parse::<u64>().ok());
    let (Ok(slot), Some(seg_seq), Some(at), Some(bytes)) =
        (slot.parse::<u32>(), number("seg_seq"), number("at"), number("bytes"))
    else {
        return text(400, "a piece is SLOT?seg_seq=N&at=N&bytes=N\n");
    };
    let slot_bytes = state.parts.node.ask(|node| node.look(|it| it.log().stats().slot_bytes)).await;
    let end = at.checked_add(bytes);
    if bytes > PIECE_BYTES.into() || end.is_none_or(|end| end > slot_bytes) {
        return text(400, "there is no such piece\n");
    }
    let is_there = async || {
        let look = move |node: &Handle| node.look(|node| node.log().has_slot_use(slot, seg_seq));
        state.parts.node.ask(look).await
    };
    let gone = || text(409, "the slot holds something else by now\n");
    if !is_there().await {
        return gone();
    }
    let place = bytes_of(slot_bytes as u32, slot) + at;
    let log = state.parts.log.clone();
    let read = smol::unblock(move || {
        let mut piece = vec![0; bytes as usize];
        read_up_to(&log, &mut piece, place).map(|_| piece)
    });
    match read.await {
        // Whoever takes a slot says so before he writes.
        _ if !is_there().await => gone(),
        Ok(piece) => Response::new(200, "application/octet-stream", piece),
        Err(error) => text(500, &format!("the flash log cannot be read there: {error}\n")),
    }
}
