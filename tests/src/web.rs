//! HTTP for tests under load: a server that only counts records, and requests of any size.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Accepts the requests of sinks.
pub struct Receiver {
    url: String,
    lines: Arc<AtomicU64>,
}

impl Receiver {
    pub fn start() -> Receiver {
        Receiver::at("127.0.0.1")
    }

    pub fn at(host: &str) -> Receiver {
        let listener = TcpListener::bind((host, 0)).unwrap();
        let url = format!("http://{}/in", listener.local_addr().unwrap());
        let lines = Arc::new(AtomicU64::new(0));
        let shared = lines.clone();
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let lines = shared.clone();
                std::thread::spawn(move || serve(&stream, &lines));
            }
        });
        Receiver { url, lines }
    }

    /// A `[[sink]]` that sends one line for each record of a topic to this server.
    pub fn sink(&self, name: &str, topic: &str) -> String {
        let url = &self.url;
        format!(
            "[[sink]]\nname = {name:?}\ntopics = [{topic:?}]\nurl = {url:?}\nformat = \"ndjson\"\n"
        )
    }

    /// The records that have arrived, including repeated ones.
    pub fn records(&self) -> u64 {
        self.lines.load(Ordering::Relaxed)
    }
}

fn serve(mut stream: &TcpStream, lines: &AtomicU64) -> io::Result<()> {
    let (mut reader, mut length) = (BufReader::new(stream), 0);
    loop {
        let mut line = String::new();
        if reader.read_line(&mut line)? == 0 {
            return Ok(());
        }
        if let Some(value) = line.to_lowercase().strip_prefix("content-length:") {
            length = value.trim().parse().unwrap();
        } else if line == "\r\n" {
            let mut body = String::new();
            reader.by_ref().take(length).read_to_string(&mut body)?;
            lines.fetch_add(body.lines().count() as u64, Ordering::Relaxed);
            stream.write_all(b"HTTP/1.1 204 No Content\r\n\r\n")?;
        }
    }
}

/// Sends a GET, or a POST if there is a body. Returns the status code and the response as it was
/// sent, without decoding chunks.
pub fn request(port: u16, path: &str, body: &str) -> io::Result<(u16, String)> {
    let mut stream = TcpStream::connect(("127.0.0.1", port))?;
    stream.set_read_timeout(Some(Duration::from_secs(120)))?;
    let method = if body.is_empty() { "GET" } else { "POST" };
    let kind = if body.starts_with('{') { "application/json" } else { "text/plain" };
    let head = format!("Host: localhost\r\nConnection: close\r\nContent-Type: {kind}\r\n");
    let length = body.len();
    let text = format!("{method} {path} HTTP/1.1\r\n{head}Content-Length: {length}\r\n\r\n{body}");
    // A server that rejects the request may close the connection before it has read the body.
    let sent = stream.write_all(text.as_bytes());
    let mut response = Vec::new();
    let received = stream.read_to_end(&mut response);
    let response = String::from_utf8_lossy(&response).into_owned();
    match response.split(' ').nth(1).and_then(|code| code.parse().ok()) {
        Some(code) => Ok((code, response)),
        None => Err(sent.and(received).err().unwrap_or(io::ErrorKind::UnexpectedEof.into())),
    }
}

/// Runs SQL statements, which must succeed.
pub fn sql(port: u16, statements: &str) -> String {
    let (code, response) = request(port, "/api/v1/sql", statements).unwrap();
    assert_eq!(code, 200, "{statements}: {response}");
    response
}

/// Registers an Avro schema.
pub fn register(port: u16, subject: &str, schema: &serde_json::Value) -> io::Result<(u16, String)> {
    let body = serde_json::json!({ "schema": schema.to_string() }).to_string();
    request(port, &format!("/subjects/{subject}/versions"), &body)
}
