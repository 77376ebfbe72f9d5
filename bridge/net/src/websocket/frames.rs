//! WebSocket framing (RFC 6455, 5.2) without I/O: decodes incoming frames in place into MQTT bytes,
//! and wraps output in frames.
//!
//! | byte | what |
//! |---|---|
//! | 0 | `0x80` the last fragment of a message, `0x70` reserved, `0x0f` opcode |
//! | 1 | `0x80` masked, `0x7f` length of the payload |
//! | 2 to 3, or 2 to 9 | the length, where byte 1 says 126 or 127 |
//! | the next 4 | the mask; clients send one, servers do not |
//!
//! MQTT uses only binary frames, and packets need not be aligned with them (MQTT-6.0.0-2). So
//! messages are never reassembled, and nothing is allocated from a length that a client claims.

/// Opcodes, of data and of control frames.
const CONTINUATION: u8 = 0;
const TEXT: u8 = 1;
const BINARY: u8 = 2;
const CLOSE: u8 = 8;
const PING: u8 = 9;
const PONG: u8 = 10;

const LAST: u8 = 0x80;
const RESERVED: u8 = 0x70;
const MASKED: u8 = 0x80;

/// Codes of a close frame.
const NORMAL: u16 = 1000;
const PROTOCOL_ERROR: u16 = 1002;
const UNSUPPORTED_DATA: u16 = 1003;

/// A client with this much unread output gets no pongs.
const OUTPUT_BYTES_MAX: usize = 16 << 10;

/// Maximum payload size of a control frame.
const CONTROL_BYTES_MAX: u8 = 125;

/// The framing state of one connection, in both directions.
#[derive(Debug, Default)]
pub struct Frames {
    /// The bytes of the next frame's header that have arrived.
    head: [u8; 14],
    head_len: u8,
    /// Bytes of the frame that are still to come.
    left: u64,
    mask: [u8; 4],
    /// The bytes of a control frame's payload that have arrived.
    control: Option<Vec<u8>>,
    /// More fragments of a message are to come.
    fragmented: bool,
    closed: Option<Closed>,
    /// Length of the part of the output that is already framed.
    framed: usize,
    /// Whether the input comes from a server, and so has no masks.
    is_client: bool,
}

/// The reason why no more input is accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Closed {
    pub code: u16,
    /// The client's protocol violation, or `None` if it closed normally.
    pub fault: Option<&'static str>,
}

impl Frames {
    /// Starts framing after the handshake response, which is already in the output.
    pub fn after(response: &[u8]) -> Frames {
        Frames { framed: response.len(), ..Frames::default() }
    }

    /// Starts decoding a server's frames. The output gets only the pong for the last ping
    /// (RFC 6455, 5.5.3), which the caller must mask.
    pub fn of_client() -> Frames {
        Frames { is_client: true, ..Frames::default() }
    }

    /// Decodes input in place. Moves the MQTT bytes to the front of `bytes` and returns their
    /// number. Appends pongs to `out`.
    pub fn receive(&mut self, bytes: &mut [u8], out: &mut Vec<u8>) -> usize {
        let (mut at, mut end) = (0, 0);
        while at < bytes.len() && self.closed.is_none() {
            if self.left == 0 {
                at += self.take_head(&bytes[at..]);
            } else {
                let len = self.left.min((bytes.len() - at) as u64) as usize;
                self.unmask(&mut bytes[at..at + len]);
                match &mut self.control {
                    Some(payload) => payload.extend_from_slice(&bytes[at..at + len]),
                    None => {
                        bytes.copy_within(at..at + len, end);
                        end += len;
                    }
                }
                self.left -= len as u64;
                at += len;
            }
            if self.left == 0
                && let Some(payload) = self.control.take()
            {
                self.take_control(&payload, out);
            }
        }
        end
    }

    /// Returns the reason why no more input is accepted, if any.
    pub fn closed(&self) -> Option<Closed> {
        self.closed
    }

    /// Wraps the unframed part of the output in a frame.
    pub fn frame(&mut self, out: &mut Vec<u8>) {
        // The output of a connection that has ended may have been discarded.
        self.framed = self.framed.min(out.len());
        let len = out.len() - self.framed;
        let mut head = [LAST | BINARY, 0, 0, 0, 0, 0, 0, 0, 0, 0];
        let head_len = match len {
            0 => return,
            1..=125 => {
                head[1] = len as u8;
                2
            }
            126..=0xffff => {
                head[1] = 126;
                head[2..4].copy_from_slice(&(len as u16).to_be_bytes());
                4
            }
            _ => {
                head[1] = 127;
                head[2..].copy_from_slice(&(len as u64).to_be_bytes());
                10
            }
        };
        out.splice(self.framed..self.framed, head[..head_len].iter().copied());
        self.framed = out.len();
    }

    /// Notes that `bytes` bytes were written and removed from the output.
    pub fn written(&mut self, bytes: usize) {
        self.framed = self.framed.saturating_sub(bytes);
    }

    /// Returns the close frame, to send once all output is written.
    pub fn close(&self) -> [u8; 4] {
        let [high, low] = self.closed.map_or(NORMAL, |closed| closed.code).to_be_bytes();
        [LAST | CLOSE, 2, high, low]
    }

    /// Consumes all or part of a frame header, and returns the number of bytes used.
    fn take_head(&mut self, bytes: &[u8]) -> usize {
        let (mut used, mask_len) = (0, if self.is_client { 0 } else { 4 });
        loop {
            let have = usize::from(self.head_len);
            let whole = match self.head[1] & !MASKED {
                _ if have < 2 => 2,
                126 => 4 + mask_len,
                127 => 10 + mask_len,
                _ => 2 + mask_len,
            };
            if have == whole {
                self.begin();
                return used;
            }
            let len = (whole - have).min(bytes.len() - used);
            if len == 0 {
                return used;
            }
            self.head[have..have + len].copy_from_slice(&bytes[used..used + len]);
            self.head_len += len as u8;
            used += len;
            if self.head_len == 2
                && let Err(closed) = self.check()
            {
                self.closed = Some(closed);
                return used;
            }
        }
    }

    /// Validates the first two bytes of a header.
    fn check(&self) -> Result<(), Closed> {
        let [first, second, ..] = self.head;
        let refuse = |fault| Err(Closed { code: PROTOCOL_ERROR, fault: Some(fault) });
        if first & RESERVED != 0 {
            return refuse("a WebSocket frame uses an extension that was not negotiated");
        }
        match (second & MASKED != 0, self.is_client) {
            (false, false) => return refuse("a WebSocket frame is not masked"),
            (true, true) => return refuse("a WebSocket frame of the server is masked"),
            _ => {}
        }
        match first & 0x0f {
            CONTINUATION if self.fragmented => Ok(()),
            BINARY if !self.fragmented => Ok(()),
            TEXT if !self.fragmented => {
                let fault =
                    Some("a WebSocket frame contains text, but MQTT requires binary frames");
                Err(Closed { code: UNSUPPORTED_DATA, fault })
            }
            CONTINUATION | BINARY | TEXT => {
                refuse("fragments of WebSocket messages are out of sequence")
            }
            CLOSE | PING | PONG if first & LAST != 0 && second & !MASKED <= CONTROL_BYTES_MAX => {
                Ok(())
            }
            CLOSE | PING | PONG => refuse("a WebSocket control frame is too long or fragmented"),
            _ => refuse("a WebSocket frame has an unknown opcode"),
        }
    }

    /// Starts a frame whose header is complete.
    fn begin(&mut self) {
        let head = self.head;
        let (length, mask) = match head[1] & !MASKED {
            126 => (u64::from(u16::from_be_bytes([head[2], head[3]])), [4, 5, 6, 7]),
            127 => {
                let length: [u8; 8] = head[2..10].try_into().expect("ten less two is eight");
                (u64::from_be_bytes(length), [10, 11, 12, 13])
            }
            length => (u64::from(length), [2, 3, 4, 5]),
        };
        self.head_len = 0;
        if length >> 63 != 0 {
            let fault = Some("a WebSocket frame has an invalid length");
            self.closed = Some(Closed { code: PROTOCOL_ERROR, fault });
            return;
        }
        (self.left, self.mask) = (length, mask.map(|at| if self.is_client { 0 } else { head[at] }));
        match head[0] & 0x0f >= CLOSE {
            true => self.control = Some(Vec::new()),
            false => self.fragmented = head[0] & LAST == 0,
        }
    }

    fn unmask(&mut self, payload: &mut [u8]) {
        let mask = self.mask;
        let mut fours = payload.chunks_exact_mut(4);
        for four in &mut fours {
            four.iter_mut().zip(mask).for_each(|(byte, mask)| *byte ^= mask);
        }
        let rest = fours.into_remainder();
        rest.iter_mut().zip(mask).for_each(|(byte, mask)| *byte ^= mask);
        self.mask.rotate_left(rest.len());
    }

    /// Handles a complete control frame, whose header is still in `head`.
    fn take_control(&mut self, payload: &[u8], out: &mut Vec<u8>) {
        match self.head[0] & 0x0f {
            CLOSE => {
                let code = payload.first_chunk().map_or(NORMAL, |code| u16::from_be_bytes(*code));
                self.closed = Some(Closed { code, fault: None });
            }
            // A client that does not read its pongs gets no more.
            PING if out.len() <= OUTPUT_BYTES_MAX => {
                if self.is_client {
                    out.clear();
                }
                self.frame(out);
                out.extend_from_slice(&[LAST | PONG, payload.len() as u8]);
                out.extend_from_slice(payload);
                self.framed = out.len();
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A frame as clients send it.
    fn masked(first: u8, payload: &[u8]) -> Vec<u8> {
        let mask = [0x37, 0xfa, 0x21, 0x3d];
        let len = payload.len();
        let mut frame = vec![first];
        match len {
            0..=125 => frame.push(0x80 | len as u8),
            126..=0xffff => {
                frame.push(0xfe);
                frame.extend_from_slice(&(len as u16).to_be_bytes());
            }
            _ => {
                frame.push(0xff);
                frame.extend_from_slice(&(len as u64).to_be_bytes());
            }
        }
        frame.extend_from_slice(&mask);
        frame.extend(payload.iter().zip(mask.iter().cycle()).map(|(byte, mask)| byte ^ mask));
        frame
    }

    /// Feeds a stream in chunks of this size. Returns the MQTT bytes, the output and the close
    /// reason.
    fn received(stream: &[u8], chunk: usize) -> (Vec<u8>, Vec<u8>, Option<Closed>) {
        let (mut frames, mut taken, mut out) = (Frames::default(), Vec::new(), Vec::new());
        for chunk in stream.chunks(chunk) {
            let mut chunk = chunk.to_vec();
            let len = frames.receive(&mut chunk, &mut out);
            taken.extend_from_slice(&chunk[..len]);
        }
        (taken, out, frames.closed())
    }

    /// The example of RFC 6455, 5.7, as binary.
    #[test]
    fn the_example_of_the_standard_is_unmasked() {
        let hello = [0x82, 0x85, 0x37, 0xfa, 0x21, 0x3d, 0x7f, 0x9f, 0x4d, 0x51, 0x58];
        assert_eq!(received(&hello, 11), (b"Hello".to_vec(), Vec::new(), None));
    }

    #[test]
    fn payloads_of_every_length_arrive_intact_however_they_are_split() {
        let data: Vec<u8> = (0..70_000u32).map(|number| (number % 251) as u8).collect();
        let lengths = [0, 1, 125, 126, 127, 65_535, 65_536, 70_000];
        let stream: Vec<u8> = lengths.iter().flat_map(|len| masked(0x82, &data[..*len])).collect();
        let wanted: Vec<u8> = lengths.iter().flat_map(|len| data[..*len].to_vec()).collect();
        for chunk in [1, 2, 3, 5, 7, 1_000, 65_536, stream.len()] {
            let (taken, out, closed) = received(&stream, chunk);
            assert!(taken == wanted, "in pieces of {chunk}");
            assert_eq!((out.len(), closed), (0, None));
        }
    }

    #[test]
    fn control_frames_between_fragments_are_handled_immediately() {
        let mut stream = masked(0x02, b"one ");
        stream.extend(masked(0x89, b"are you there"));
        stream.extend(masked(0x00, b"two "));
        stream.extend(masked(0x8a, b"unasked"));
        stream.extend(masked(0x89, b""));
        stream.extend(masked(0x80, b"three"));
        stream.extend(masked(0x88, &[0x03, 0xe9, b'g', b'o']));
        stream.extend(masked(0x82, b"nobody reads this"));
        for chunk in 1..=stream.len() {
            let (taken, out, closed) = received(&stream, chunk);
            assert_eq!(taken, b"one two three", "in pieces of {chunk}");
            assert_eq!(out, b"\x8a\x0dare you there\x8a\x00");
            assert_eq!(closed, Some(Closed { code: 1001, fault: None }));
        }
    }

    /// CVE-2026-27571 (NATS): a compressed frame, marked by a reserved bit, expanded to gigabytes.
    #[test]
    fn a_protocol_violation_closes_the_websocket_after_the_earlier_data() {
        let mut unmasked = masked(0x82, b"x");
        unmasked[1] &= 0x7f;
        let endless = [&[0x82, 0xff][..], &[0xff; 8], &[0; 4]].concat();
        for (what, frame, code) in [
            ("no mask", unmasked, 1002),
            ("a reserved bit", masked(0xc2, b"x"), 1002),
            ("text", masked(0x81, b"x"), 1003),
            ("a fragment of nothing", masked(0x80, b"x"), 1002),
            ("an unknown opcode", masked(0x83, b"x"), 1002),
            ("a ping in fragments", masked(0x09, b"x"), 1002),
            ("a long ping", masked(0x89, &[0; 126]), 1002),
            ("a length beyond all", endless, 1002),
        ] {
            let stream = [masked(0x82, b"before"), frame].concat();
            let (taken, _, closed) = received(&stream, 4);
            assert_eq!(taken, b"before", "{what}");
            let closed = closed.unwrap_or_else(|| panic!("{what} is taken"));
            assert_eq!((closed.code, closed.fault.is_some()), (code, true), "{what}");
        }
        let begun = [masked(0x02, b"a"), masked(0x82, b"b")].concat();
        assert_eq!(received(&begun, 99).2.map(|closed| closed.code), Some(1002));
    }

    /// CVE-2026-25627 (NanoMQ): frames that are shorter than they claim. Even at the largest legal
    /// length, only the bytes that have arrived are held.
    #[test]
    fn a_claimed_length_costs_nothing() {
        let mut frames = Frames::default();
        let mut bytes = [&[0x82, 0xff, 0x7f][..], &[0xff; 7], &[0; 4], b"data"].concat();
        let mut out = Vec::new();
        assert_eq!(frames.receive(&mut bytes, &mut out), 4);
        assert_eq!((&bytes[..4], frames.closed()), (&b"data"[..], None));
        assert_eq!((out.capacity(), frames.control), (0, None));
    }

    #[test]
    fn output_is_framed_once_whatever_was_written_of_it() {
        let mut frames = Frames::after(b"101");
        let mut out = b"101".to_vec();
        frames.frame(&mut out);
        assert_eq!(out, b"101", "the answer to the handshake is no frame");
        out.extend_from_slice(b"ab");
        frames.frame(&mut out);
        frames.frame(&mut out);
        assert_eq!(out, b"101\x82\x02ab");
        out.drain(..6);
        frames.written(6);
        out.extend_from_slice(&[7; 126]);
        frames.receive(&mut masked(0x89, b"?"), &mut out);
        out.extend_from_slice(&[8; 65_536]);
        frames.frame(&mut out);
        let wanted = [
            b"b\x82\x7e\x00\x7e",
            &[7; 126][..],
            b"\x8a\x01?\x82\x7f\0\0\0\0\0\x01\0\0",
            &[8; 65_536],
        ];
        assert!(out == wanted.concat());
        assert_eq!(frames.close(), [0x88, 2, 0x03, 0xe8]);
    }

    #[test]
    fn a_flipped_bit_creates_no_extra_bytes() {
        let frames = [
            masked(0x02, b"one "),
            masked(0x89, b"?"),
            masked(0x80, &[7; 200]),
            masked(0x88, &[3, 0xe9]),
        ];
        let golden = frames.concat();
        for bit in 0..golden.len() * 8 {
            let mut stream = golden.clone();
            stream[bit / 8] ^= 1 << (bit % 8);
            let (taken, out, _) = received(&stream, 3);
            assert!(taken.len() + out.len() <= stream.len(), "bit {bit}");
        }
    }

    #[test]
    fn a_client_that_pings_without_reading_gets_no_more_pongs() {
        let (mut frames, mut out) = (Frames::default(), Vec::new());
        for _ in 0..10_000 {
            frames.receive(&mut masked(0x89, &[b'p'; 125]), &mut out);
        }
        assert!(out.len() <= OUTPUT_BYTES_MAX + 127, "{}", out.len());
    }
}
