//! A server that does only the I/O of a durable broker, to show how much of a broker's cost is due
//! to the kernel, the disk and the load generator.
//!
//! It appends each QoS 1 PUBLISH to a file as it is, forwards it to all subscribers, and
//! acknowledges it after a sync. It has no checksums, records, sessions, topic matching or limits,
//! and it expects well-formed packets from `weir-load`.

use crate::connection::frame;
use crate::{Options, register};
use polling::{Event, Events, Poller};
use rustix::fs::{Advice, FallocateFlags, fadvise, fallocate};
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::fs::File;
use std::io::{self, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::num::NonZeroU64;
use std::sync::{Arc, Condvar, Mutex};
use std::time::Duration;

const LISTENER: usize = usize::MAX - 1;
const PUBACK_BYTES: usize = 4;
const PACKET_BYTES_MAX: usize = 2 << 20;
/// Reading stops at this size, so that delivery cannot run ahead of the disk.
const BATCH_BYTES_MAX: usize = 2 << 20;
const FILE_BYTES: u64 = 4 << 30;
/// Synced data leaves the page cache in steps of this size, so that its pages are reused.
const CACHED_BYTES: u64 = 8 << 20;

/// The packets for the next sync, and the acknowledgements that each client gets after it.
#[derive(Default)]
struct Batch {
    packets: Vec<u8>,
    acks: BTreeMap<usize, (Arc<TcpStream>, Vec<u8>)>,
}

#[derive(Default)]
struct Queue {
    batch: Mutex<Batch>,
    filled: Condvar,
    taken: Condvar,
    /// Bytes that are stored with each packet.
    padding: usize,
}

struct Client {
    key: usize,
    stream: Arc<TcpStream>,
    input: Vec<u8>,
    received: usize,
}

pub fn serve(options: &Options) -> io::Result<()> {
    let file = File::create_new("baseline.log")?;
    fallocate(&file, FallocateFlags::empty(), 0, FILE_BYTES)?;
    let queue = Arc::new(Queue { padding: options.padding, ..Queue::default() });
    let (shared, pause) = (queue.clone(), Duration::from_millis(options.pause_ms));
    std::thread::spawn(move || {
        let Err(error) = store(file, &shared, pause);
        eprintln!("weir-load: cannot write baseline.log: {error}");
        std::process::exit(1);
    });
    let listener = TcpListener::bind(&options.addr)?;
    let (mut clients, mut subscribers) = (Vec::new(), Vec::new());
    let (poller, mut events) = (Poller::new()?, Events::new());
    register(&poller, &listener, Event::readable(LISTENER))?;
    loop {
        events.clear();
        poller.wait(&mut events, None)?;
        for event in events.iter() {
            if event.key == LISTENER {
                let (key, stream) = (clients.len(), Arc::new(listener.accept()?.0));
                stream.set_nodelay(true)?;
                register(&poller, &stream, Event::readable(key))?;
                clients.push(Client { key, stream, input: vec![0; PACKET_BYTES_MAX], received: 0 });
            } else if clients[event.key].receive(&queue, &mut subscribers).is_err() {
                poller.delete(&clients[event.key].stream)?;
            }
        }
    }
}

impl Client {
    fn receive(&mut self, queue: &Queue, subscribers: &mut Vec<Arc<TcpStream>>) -> io::Result<()> {
        let mut stream = &*self.stream;
        match stream.read(&mut self.input[self.received..])? {
            0 => return Err(io::ErrorKind::UnexpectedEof.into()),
            count => self.received += count,
        }
        let (mut used, mut acks) = (0, Vec::new());
        while let Some((first, begin, end)) = frame(&self.input[used..self.received]) {
            let body = &self.input[used + begin..used + end];
            match first {
                0x10 => stream.write_all(&[0x20, 2, 0, 0])?,
                0x82 => {
                    subscribers.push(self.stream.clone());
                    stream.write_all(&[0x90, 3, body[0], body[1], 1])?;
                }
                0x32 => {
                    let id = 2 + usize::from(u16::from_be_bytes([body[0], body[1]]));
                    acks.extend_from_slice(&[0x40, 2, body[id], body[id + 1]]);
                }
                _ => {}
            }
            used += end;
        }
        if !acks.is_empty() {
            let published = &self.input[..used];
            self.enqueue(queue, published, &acks);
            subscribers.iter().try_for_each(|to| to.as_ref().write_all(published))?;
        }
        if used > 0 {
            self.input.copy_within(used..self.received, 0);
            self.received -= used;
        }
        Ok(())
    }

    fn enqueue(&self, queue: &Queue, packets: &[u8], acks: &[u8]) {
        let batch = queue.batch.lock().expect("the writer does not panic");
        let batch = queue.taken.wait_while(batch, |batch| batch.packets.len() >= BATCH_BYTES_MAX);
        let mut batch = batch.expect("the writer does not panic");
        if batch.packets.is_empty() {
            queue.filled.notify_one();
        }
        batch.packets.extend_from_slice(packets);
        let padded = batch.packets.len() + acks.len() / PUBACK_BYTES * queue.padding;
        batch.packets.resize(padded, 0xff);
        let owed = batch.acks.entry(self.key).or_insert_with(|| (self.stream.clone(), Vec::new()));
        owed.1.extend_from_slice(acks);
    }
}

fn store(mut file: File, queue: &Queue, pause: Duration) -> io::Result<Infallible> {
    let (mut batch, mut written, mut evicted) = (Batch::default(), 0, 0);
    loop {
        let next = queue.batch.lock().expect("the reader does not panic");
        let next = queue.filled.wait_while(next, |next| next.packets.is_empty());
        std::mem::swap(&mut batch, &mut next.expect("the reader does not panic"));
        queue.taken.notify_one();
        file.write_all(&batch.packets)?;
        file.sync_data()?;
        for (stream, acks) in std::mem::take(&mut batch.acks).into_values() {
            // Clients leave with messages in flight when their time is up.
            let _ = stream.as_ref().write_all(&acks);
        }
        written += batch.packets.len() as u64;
        batch.packets.clear();
        if written >= evicted + CACHED_BYTES {
            fadvise(&file, evicted, NonZeroU64::new(CACHED_BYTES), Advice::DontNeed)?;
            evicted += CACHED_BYTES;
        }
        std::thread::sleep(pause);
    }
}
