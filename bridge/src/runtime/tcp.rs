//! Opens a TCP connection to a host name that may have several addresses.
//!
//! Attempts overlap, as in RFC 8305 ("Happy Eyeballs"), so an address that refuses the connection
//! or drops its packets does not hide the next one.

use async_net::TcpStream;
use futures_lite::future;
use std::io;
use std::net::SocketAddr;
use std::task::Poll;
use std::time::Duration;

/// The head start of each address over the next one (RFC 8305, section 5).
const ATTEMPT_DELAY: Duration = Duration::from_millis(250);

/// Returns the first connection that succeeds. The caller sets the timeout.
pub(crate) async fn connect(addresses: &[SocketAddr]) -> io::Result<TcpStream> {
    let attempts = addresses.iter().map(|address| TcpStream::connect(*address));
    let stream = first_success(attempts.collect(), ATTEMPT_DELAY).await?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

/// Runs the attempts in order. The next one starts when one fails or after `delay`, and earlier
/// ones keep running.
///
/// If all fail, a refusal is the preferred error: it shows that the host exists, whereas "network
/// unreachable" often means only that this machine has no IPv6.
pub(crate) async fn first_success<T>(
    attempts: Vec<impl Future<Output = io::Result<T>>>,
    delay: Duration,
) -> io::Result<T> {
    let (mut waiting, mut running) = (attempts.into_iter(), Vec::new());
    let mut failure = io::Error::new(io::ErrorKind::NotFound, "the host name has no address");
    loop {
        running.extend(waiting.next().map(Box::pin));
        if running.is_empty() {
            return Err(failure);
        }
        let finished = future::poll_fn(|context| {
            for (index, attempt) in running.iter_mut().enumerate() {
                if let Poll::Ready(result) = attempt.as_mut().poll(context) {
                    return Poll::Ready(Some((index, result)));
                }
            }
            Poll::Pending
        });
        let delayed = async {
            super::sleep(delay).await;
            None
        };
        match future::or(finished, delayed).await {
            Some((_, Ok(value))) => return Ok(value),
            Some((index, Err(error))) => {
                drop(running.remove(index));
                if failure.kind() != io::ErrorKind::ConnectionRefused {
                    failure = error;
                }
            }
            None => {}
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use io::ErrorKind::{ConnectionRefused, NetworkUnreachable, NotFound};

    /// Returns the index of the attempt that wins. `None` stands for one that never finishes.
    fn check(outcomes: &[Option<Result<(), io::ErrorKind>>]) -> Result<usize, io::ErrorKind> {
        let attempts = outcomes.iter().enumerate().map(|(index, outcome)| async move {
            match *outcome {
                Some(result) => result.map(|()| index).map_err(io::Error::from),
                None => future::pending().await,
            }
        });
        let first = first_success(attempts.collect(), Duration::from_millis(1));
        smol::block_on(first).map_err(|error| error.kind())
    }

    #[test]
    fn a_silent_or_refusing_address_does_not_hide_the_next() {
        let (open, silent) = (Some(Ok(())), None);
        let (refuses, no_route) = (Some(Err(ConnectionRefused)), Some(Err(NetworkUnreachable)));
        assert_eq!(check(&[open, open]), Ok(0));
        assert_eq!(check(&[refuses, open]), Ok(1));
        assert_eq!(check(&[silent, no_route, silent, open]), Ok(3));
        assert_eq!(check(&[refuses, no_route]), Err(ConnectionRefused));
        assert_eq!(check(&[no_route, refuses]), Err(ConnectionRefused));
        assert_eq!(check(&[]), Err(NotFound));
    }
}
