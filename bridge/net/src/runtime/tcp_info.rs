//! Reads the kernel's counters of a TCP socket. rustix does not wrap `TCP_INFO`.

use std::os::fd::{AsRawFd, BorrowedFd};

/// The start of `struct tcp_info` in Linux's `include/uapi/linux/tcp.h`.
///
/// The C libraries declare different parts of it, but the layout is the same on every architecture
/// and only ever grows at its end. Fields that the running kernel lacks stay 0.
#[repr(C)]
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct TcpInfo {
    _state_to_rcv_mss: [u32; 6],
    /// Segments in flight.
    pub unacked: u32,
    _sacked_to_max_pacing_rate: [u32; 23],
    _bytes_acked: u64,
    /// Since Linux 4.1.
    pub bytes_received: u64,
    /// Since Linux 4.2, like `segs_in`. Both include bare acknowledgements, and wrap around.
    pub segs_out: u32,
    pub segs_in: u32,
    _notsent_bytes_to_delivered_ce: [u32; 14],
    /// Includes retransmissions. Since Linux 4.19.
    pub bytes_sent: u64,
}

const _: () = assert!(std::mem::offset_of!(TcpInfo, bytes_received) == 128);
const _: () = assert!(std::mem::offset_of!(TcpInfo, bytes_sent) == 200);

/// Returns `None` if the kernel does not count segments.
#[allow(unsafe_code)]
pub(super) fn read(socket: BorrowedFd<'_>) -> Option<TcpInfo> {
    let mut info = TcpInfo::default();
    let mut length = size_of::<TcpInfo>() as libc::socklen_t;
    // SAFETY: The descriptor is borrowed, so it is open. getsockopt(2) writes at most `length`
    // bytes to `info`, which consists of integers, and both outlive the call.
    let result = unsafe {
        let (level, name) = (libc::IPPROTO_TCP, libc::TCP_INFO);
        libc::getsockopt(socket.as_raw_fd(), level, name, (&raw mut info).cast(), &raw mut length)
    };
    (result == 0 && (info.segs_out, info.segs_in) != (0, 0)).then_some(info)
}
