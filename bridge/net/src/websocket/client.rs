//! The client side of WebSocket (RFC 6455, 4.1 and 5.3), for sources.

use super::Frames;
use super::handshake::accept_key;
use crate::auth::random_salt;
use crate::runtime::tunnel::{read_head, status};
use base64ct::{Base64, Encoding};
use futures_lite::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, future};
use smol::Async;
use smol::lock::Mutex;
use std::io;
use std::os::unix::net::UnixStream;

const CHUNK_BYTES: usize = 8 << 10;

/// Turns a new connection into a WebSocket for MQTT.
pub async fn upgrade(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    host: &str,
    path: &str,
) -> io::Result<()> {
    let key = Base64::encode_string(&random_salt().map_err(io::Error::other)?[..16]);
    let request = format!(
        "GET {path} HTTP/1.1\r\nHost: {host}\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n\
         Sec-WebSocket-Key: {key}\r\nSec-WebSocket-Version: 13\r\n\
         Sec-WebSocket-Protocol: mqtt\r\n\r\n"
    );
    stream.write_all(request.as_bytes()).await?;
    stream.flush().await?;
    let why = match read_head(stream).await.map(|head| (status(&head), head)) {
        Ok((Some(101), head)) if head.contains(&accept_key(&key)) => return Ok(()),
        Ok((Some(101), _)) => "its response lacks the right Sec-WebSocket-Accept".into(),
        Ok((Some(status), _)) => format!("it responds with HTTP status {status}"),
        Ok((None, _)) => "it does not respond with HTTP".into(),
        Err(error) if error.kind() == io::ErrorKind::InvalidData => return Err(error),
        Err(error) => error.to_string(),
    };
    Err(io::Error::other(format!(
        "the broker does not accept WebSocket: {why}. Check the port and the path of the url"
    )))
}

/// Copies between a WebSocket and a plain socket until either ends.
pub async fn relay(
    mut reader: impl AsyncRead + Unpin,
    writer: impl AsyncWrite + Unpin,
    plain: &Async<UnixStream>,
) -> io::Result<()> {
    let writer = Mutex::new(writer);
    let down = async {
        let (mut frames, mut chunk, mut plain) = (Frames::of_client(), vec![0; CHUNK_BYTES], plain);
        while frames.closed().is_none()
            && let read @ 1.. = reader.read(&mut chunk).await?
        {
            let mut pong = Vec::new();
            let len = frames.receive(&mut chunk[..read], &mut pong);
            plain.write_all(&chunk[..len]).await?;
            send(&writer, pong).await?;
        }
        frames.closed().and_then(|it| it.fault).map_or(Ok(()), |fault| Err(io::Error::other(fault)))
    };
    let up = async {
        let (mut chunk, mut plain) = (vec![0; CHUNK_BYTES], plain);
        while let read @ 1.. = plain.read(&mut chunk).await? {
            let mut frame = chunk[..read].to_vec();
            Frames::default().frame(&mut frame);
            send(&writer, frame).await?;
        }
        send(&writer, Frames::default().close().into()).await
    };
    future::or(down, up).await
}

/// Masks and writes a frame of less than 64 KiB, if there is one.
async fn send(writer: &Mutex<impl AsyncWrite + Unpin>, mut frame: Vec<u8>) -> io::Result<()> {
    let Some(second) = frame.get_mut(1) else { return Ok(()) };
    let head_len = if *second < 126 { 2 } else { 4 };
    *second |= 0x80;
    let mask = &random_salt().map_err(io::Error::other)?[..4];
    frame[head_len..].iter_mut().zip(mask.iter().cycle()).for_each(|(byte, mask)| *byte ^= mask);
    frame.splice(head_len..head_len, mask.iter().copied());
    let mut writer = writer.lock().await;
    writer.write_all(&frame).await?;
    writer.flush().await
}
