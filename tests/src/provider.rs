//! A test identity provider, which issues tokens to clients that present the right secret.

use base64ct::{Base64UrlUnpadded, Encoding};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{SystemTime, UNIX_EPOCH};

/// Listens on loopback for as long as the process lives.
#[derive(Debug)]
pub struct Provider {
    pub port: u16,
    /// Tokens given so far.
    given: Arc<AtomicUsize>,
}

impl Provider {
    /// Issues tokens for `client` that are valid for `seconds`. They are unsigned, which Kafka's
    /// default validator accepts. `accepts` receives a request's head and body.
    pub fn accepting(
        client: &'static str,
        seconds: u64,
        accepts: impl Fn(&str) -> bool + Send + 'static,
    ) -> Provider {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        let given = Arc::new(AtomicUsize::new(0));
        let count = given.clone();
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let is_right = accepts(&request(&stream));
                let (status, body) = match is_right {
                    true => ("200 OK", token(client, seconds)),
                    false => ("401 Unauthorized", r#"{"error":"invalid_client"}"#.to_string()),
                };
                count.fetch_add(usize::from(is_right), Ordering::Relaxed);
                let len = body.len();
                let answer = format!("HTTP/1.1 {status}\r\nContent-Length: {len}\r\n\r\n{body}");
                (&stream).write_all(answer.as_bytes()).ok();
            }
        });
        Provider { port, given }
    }

    pub fn given(&self) -> usize {
        self.given.load(Ordering::Relaxed)
    }
}

/// Head and body.
fn request(stream: &TcpStream) -> String {
    let mut reader = BufReader::new(stream);
    let (mut text, mut len) = (String::new(), 0);
    while !text.ends_with("\r\n\r\n") {
        let mut line = String::new();
        if reader.read_line(&mut line).unwrap_or(0) == 0 {
            return text;
        }
        if let Some(value) = line.to_ascii_lowercase().strip_prefix("content-length:") {
            len = value.trim().parse().unwrap();
        }
        text += &line;
    }
    let mut body = vec![0; len];
    reader.read_exact(&mut body).ok();
    text + &String::from_utf8_lossy(&body)
}

fn token(client: &str, seconds: u64) -> String {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs();
    let claims = format!(r#"{{"sub":"{client}","iat":{now},"exp":{}}}"#, now + seconds);
    let part = |text: &str| Base64UrlUnpadded::encode_string(text.as_bytes());
    let token = format!("{}.{}.", part(r#"{"alg":"none"}"#), part(&claims));
    format!(r#"{{"access_token":"{token}","token_type":"Bearer","expires_in":{seconds}}}"#)
}
