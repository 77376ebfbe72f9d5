//! The task of a connection: writes request frames and hands each response to its caller.

use std::io::IoSlice;
use std::sync::{Arc, Mutex, OnceLock};

use async_channel::{Receiver, Sender};
use bytes::Bytes;
use futures_lite::io::BufReader;
use futures_lite::{AsyncRead, AsyncReadExt, AsyncWriteExt, FutureExt};
use weir_net::budget::Shortage;
use weir_net::runtime::lock;
use weir_protocol::limits::FRAME_BYTES_MAX;
use weir_protocol::small::SmallMap;
use weir_protocol::wire::Frame;

use super::error::Error;
use super::intake::Intake;
use super::stream::{SpeaksTls, Stream, rejection};
use crate::MemoryConnection;

pub(super) struct Outgoing {
    pub correlation_id: i32,
    pub frame: Frame,
    pub reply: Reply,
    pub intake: Option<Arc<Intake>>,
}

type Reply = Sender<Result<Bytes, Shortage>>;

/// Requests in flight, by correlation id. Dropping a sender fails its request.
type Pending = Mutex<SmallMap<i32, (Reply, Option<Arc<Intake>>)>>;

type Ended = std::io::Result<()>;

pub(super) async fn run_tcp(
    address: String,
    stream: Stream,
    outgoing: Receiver<Outgoing>,
    stopped: impl Future<Output = Ended>,
    why: Arc<OnceLock<Error>>,
) {
    let pending = Pending::default();
    let mut writer = stream.clone();
    let write = async {
        while let Some(frame) = next_frame(&outgoing, &pending).await {
            write_frame(&mut writer, &frame).await?;
        }
        Ok(())
    };
    let read = async {
        let mut reader = BufReader::new(stream);
        loop {
            deliver(&pending, Frame(vec![read_frame(&mut reader).await?]))?;
        }
    };
    let ended: Ended = write.or(read).or(stopped).await;
    if let Err(e) = ended {
        log::debug!("connection to {address} ended: {e}");
        if let Some(rejection) = rejection(&address, &e) {
            let _ = why.set(rejection);
        }
    }
    fail_queued(&outgoing);
}

pub(super) async fn run_memory(
    connection: MemoryConnection,
    outgoing: Receiver<Outgoing>,
    stopped: impl Future<Output = Ended>,
) {
    let pending = Pending::default();
    let write = async {
        while let Some(frame) = next_frame(&outgoing, &pending).await {
            let sent = connection.requests.send(without_size(frame)).await;
            sent.map_err(|_| std::io::ErrorKind::BrokenPipe)?;
        }
        Ok(())
    };
    let read = async {
        while let Ok(frame) = connection.replies.recv().await {
            deliver(&pending, frame)?;
        }
        Ok(())
    };
    let _ = write.or(read).or(stopped).await;
    fail_queued(&outgoing);
}

/// Refuses further requests, and fails those that were not sent yet. A closed channel keeps its
/// contents, so their callers would otherwise wait for the timeout.
fn fail_queued(outgoing: &Receiver<Outgoing>) {
    outgoing.close();
    while outgoing.try_recv().is_ok() {}
}

/// Registers the next request as pending, and returns its frame.
async fn next_frame(outgoing: &Receiver<Outgoing>, pending: &Pending) -> Option<Frame> {
    let Outgoing { correlation_id, frame, reply, intake } = outgoing.recv().await.ok()?;
    lock(pending).insert(correlation_id, (reply, intake));
    Some(frame)
}

fn deliver(pending: &Pending, frame: Frame) -> std::io::Result<()> {
    let mut id = frame.0.iter().flatten().skip(4).copied();
    let id = (|| Some(i32::from_be_bytes([id.next()?, id.next()?, id.next()?, id.next()?])))();
    let (reply, intake) = id
        .and_then(|id| lock(pending).remove(&id))
        .ok_or_else(|| std::io::Error::other("a response with an unexpected correlation id"))?;
    // The caller may have stopped waiting.
    if reply.is_closed() {
        return Ok(());
    }
    let bytes = frame.len();
    let body = match intake {
        Some(intake) => intake.admit(bytes).and_then(|it| Some(it.attach(try_join(frame)?))),
        None => try_join(frame),
    };
    let _ = reply.try_send(body.ok_or(Shortage { bytes, is_permanent: false }));
    Ok(())
}

/// Like [`without_size`], but returns `None` if the allocation fails.
fn try_join(frame: Frame) -> Option<Bytes> {
    if frame.0.len() == 1 {
        return Some(without_size(frame));
    }
    let mut joined = Vec::new();
    joined.try_reserve_exact(frame.len()).ok()?;
    frame.0.into_iter().for_each(|piece| joined.extend_from_slice(&piece));
    Some(Bytes::from(joined).split_off(4))
}

/// The first bytes of a TLS alert in any version. As a frame size they would mean 335 MB.
const TLS_ALERT: &[u8] = &[21, 3];

/// Reads a frame, including its size prefix.
async fn read_frame(reader: &mut (impl AsyncRead + Unpin)) -> std::io::Result<Bytes> {
    let mut bytes = [0; 4];
    reader.read_exact(&mut bytes).await?;
    if bytes.starts_with(TLS_ALERT) {
        return Err(std::io::Error::other(SpeaksTls));
    }
    let size = u32::from_be_bytes(bytes) as usize;
    if size > FRAME_BYTES_MAX {
        return Err(std::io::Error::other(format!("a response of {size} bytes")));
    }
    // Grow the buffer as data arrives, instead of trusting the announced size.
    let mut frame = bytes.to_vec();
    reader.take(size as u64).read_to_end(&mut frame).await?;
    if frame.len() - bytes.len() < size {
        return Err(std::io::ErrorKind::UnexpectedEof.into());
    }
    Ok(frame.into())
}

async fn write_frame(writer: &mut Stream, frame: &Frame) -> std::io::Result<()> {
    let mut slices: Vec<IoSlice<'_>> = frame.0.iter().map(|piece| IoSlice::new(piece)).collect();
    let mut rest = &mut slices[..];
    while !rest.is_empty() {
        let written = writer.write_vectored(rest).await?;
        if written == 0 {
            return Err(std::io::ErrorKind::WriteZero.into());
        }
        IoSlice::advance_slices(&mut rest, written);
    }
    writer.flush().await
}

/// Returns a frame as one buffer without its size prefix, for in-memory connections and decoding.
pub fn without_size(frame: Frame) -> Bytes {
    match frame.0.as_slice() {
        [one] if one.len() >= 4 => one.slice(4..),
        pieces => Bytes::from(pieces.concat()).split_off(4.min(frame.len())),
    }
}
