//! Accepts WebSocket connections, which are then served like any other.

use super::Net;
use crate::mqtt::packet::Refusal;
use crate::mqtt::websocket::{Frames, handshake};
use crate::runtime;
use crate::slab::Key;
use std::io::ErrorKind;
use std::sync::atomic::Ordering::Relaxed;

impl Net {
    /// Appends what has come to the request, and answers that when it is complete. Whether there
    /// may be more.
    pub(super) fn read_request(&self, key: Key, request: &mut Vec<u8>) -> bool {
        let mut chunk = [0; 1024];
        let read = self.read_socket(key, &mut chunk);
        let mut hub = self.hub.borrow_mut();
        let Some(connection) = hub.connections().get_mut(key) else { return false };
        match read {
            Ok(0) => return false,
            Ok(read) => request.extend_from_slice(&chunk[..read]),
            Err(error) if error.kind() == ErrorKind::WouldBlock => connection.readable = false,
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(_) => return false,
        }
        let Some(answer) = handshake::answer(request, &self.guard) else { return true };
        request.clear();
        connection.asks = false;
        connection.out.extend_from_slice(&answer.bytes);
        if answer.lets_in {
            connection.frames = Some(Box::new(Frames::after(&answer.bytes)));
        } else {
            hub.counters().refused.fetch_add(1, Relaxed);
            hub.end(key, runtime::now());
        }
        true
    }

    /// Whether a WebSocket was closed, or broke the protocol: then its connection ends here, after
    /// all that came before was taken.
    pub(super) fn websocket_is_over(&self, key: Key) -> bool {
        let (mut hub, now) = (self.hub.borrow_mut(), runtime::now());
        let frames = hub.connections().get(key).and_then(|connection| connection.frames.as_ref());
        let Some(closed) = frames.and_then(|frames| frames.closed()) else { return false };
        match closed.fault {
            Some(fault) => hub.refuse(key, Refusal::protocol(fault), now),
            None => hub.end(key, now),
        }
        true
    }
}
