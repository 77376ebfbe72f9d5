//! A real Mosquitto broker that runs alongside the gateway.

use crate::{folder, free_port, tools, wait_for};
use std::net::TcpStream;
use std::path::PathBuf;
use std::process::{Child, Command};
use std::time::Duration;

/// Ended and forgotten when dropped.
#[derive(Debug)]
pub struct Mosquitto {
    child: Child,
    folder: PathBuf,
    pub port: u16,
}

impl Mosquitto {
    /// Starts a broker that admits anonymous clients and has unlimited queues. `more` is appended
    /// to its configuration.
    pub fn started(more: &str) -> Mosquitto {
        let (port, folder) = (free_port(), folder("mosquitto"));
        let config = folder.join("mosquitto.conf");
        let text = format!(
            "listener {port} 127.0.0.1\nallow_anonymous true\nmax_queued_messages 0\n{more}"
        );
        std::fs::write(&config, text).unwrap();
        let path = format!("{}:/usr/sbin", std::env::var("PATH").unwrap_or_default());
        let child =
            tools::spawn(Command::new("mosquitto").arg("-c").arg(&config).env("PATH", path));
        let mosquitto = Mosquitto { child, folder, port };
        wait_for("Mosquitto listens", Duration::from_secs(20), || {
            TcpStream::connect(("127.0.0.1", port)).ok()
        });
        mosquitto
    }
}

impl Drop for Mosquitto {
    fn drop(&mut self) {
        self.child.kill().ok();
        self.child.wait().ok();
        std::fs::remove_dir_all(&self.folder).ok();
    }
}
