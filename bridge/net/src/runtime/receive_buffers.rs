//! Limits the kernel memory of publishers that send faster than the gateway stores.
//!
//! Linux grows a receive buffer with the rate at which it is read, to several MiB (`tcp_rmem` in
//! tcp(7)), and a publisher that is held back then fills it. A small fixed size would cap the
//! throughput of a long link, which needs a round trip's worth of data in flight. So buffers grow
//! freely until they are large together. Any that grows after that is given a fixed size, which
//! turns the tuning off for its socket.

use rustix::net::sockopt;
use std::net::TcpStream;
use weir_protocol::small::SmallMap;

/// A buffer is checked after a read of this size, which shows that data has piled up in it.
pub const CHECKED_READ_BYTES: usize = 16 << 10;

/// Buffers up to this size are not counted. Linux starts with half of it.
const SMALL_BYTES: usize = 256 << 10;

/// The total at which buffers stop growing. One link gets about 40 MB/s from it at 100 ms.
const TOTAL_BYTES: usize = 8 << 20;

/// The sizes of the buffers that have grown, by the key of their connection.
#[derive(Debug, Default)]
pub struct ReceiveBuffers(SmallMap<u64, usize>);

impl ReceiveBuffers {
    /// Fixes the size of a connection's buffer if it has grown beyond the total.
    pub fn check(&mut self, key: u64, socket: &TcpStream, is_open: impl Fn(u64) -> bool) {
        if let Ok(bytes) = sockopt::socket_recv_buffer_size(socket)
            && self.exceeds_total(key, bytes, is_open)
        {
            // Linux doubles the value (socket(7)).
            sockopt::set_socket_recv_buffer_size(socket, bytes / 2).ok();
        }
    }

    /// Notes the size of a buffer. Returns whether that is a change which leaves too much in use.
    fn exceeds_total(&mut self, key: u64, bytes: usize, is_open: impl Fn(u64) -> bool) -> bool {
        if bytes <= SMALL_BYTES || self.0.insert(key, bytes) == Some(bytes) {
            return false;
        }
        self.0.retain(|key, _| is_open(*key));
        self.0.values().sum::<usize>() > TOTAL_BYTES
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buffers_grow_until_those_of_open_connections_are_large_together() {
        let (mut buffers, [a, b, c]) = (ReceiveBuffers::default(), [1, 2, 3]);
        assert!(!buffers.exceeds_total(a, 6 << 20, |_| true));
        assert!(!buffers.exceeds_total(b, 1 << 20, |_| true));
        assert!(buffers.exceeds_total(b, 3 << 20, |_| true));
        assert!(!buffers.exceeds_total(c, SMALL_BYTES, |_| true));
        assert!(buffers.exceeds_total(c, 2 * SMALL_BYTES, |_| true));
        assert!(!buffers.exceeds_total(c, 1 << 20, |key| key != a));
    }
}
