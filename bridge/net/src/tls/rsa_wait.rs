//! Holds back new connections that need the RSA certificate while its key is being generated.
//!
//! Generating it takes seconds on a small board, and happens once. The ClientHello is only peeked
//! at, so other clients proceed as soon as they have sent theirs, and no event loop is blocked.

use super::Acceptor;
use super::hello::{Hello, RECORD_BYTES_MAX};
use rustix::io::Errno;
use rustix::net::{RecvFlags, recv};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

/// Further connections are served without waiting.
const CONNECTIONS_MAX: usize = 64;
/// The time allowed for a client's ClientHello, and the time that it then waits for the key.
const HELLO_TIMEOUT: Duration = Duration::from_secs(1);
const KEY_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
pub struct RsaWaitQueue(Vec<(TcpStream, SocketAddr, Instant)>);

impl RsaWaitQueue {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn push(&mut self, (socket, from): (TcpStream, SocketAddr)) {
        self.0.push((socket, from, Instant::now()));
    }

    /// Removes the oldest connection that has no reason to wait.
    pub fn pop(&mut self, acceptor: &Acceptor) -> Option<(TcpStream, SocketAddr)> {
        let at = match self.0.len() {
            len if len > CONNECTIONS_MAX => len - 1,
            _ => self.0.iter().position(|(socket, _, since)| !waits(socket, *since, acceptor))?,
        };
        let (socket, from, _) = self.0.remove(at);
        Some((socket, from))
    }
}

fn waits(socket: &TcpStream, since: Instant, acceptor: &Acceptor) -> bool {
    let Some(generator) = acceptor.rsa_generator() else { return false };
    let mut bytes = vec![0; RECORD_BYTES_MAX];
    let hello = match recv(socket, &mut bytes[..], RecvFlags::PEEK | RecvFlags::DONTWAIT) {
        Ok((len @ 1.., _)) => Hello::read(&bytes[..len]),
        Err(Errno::AGAIN) => None,
        _ => return false,
    };
    match hello {
        None => since.elapsed() < HELLO_TIMEOUT,
        Some(hello) if hello.needs_rsa => {
            generator.unpark();
            since.elapsed() < KEY_TIMEOUT
        }
        Some(_) => false,
    }
}
