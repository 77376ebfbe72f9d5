//! Signs orders with `ssh-keygen`, which handles passphrases and agents, and has certificates
//! signed by a command.

use crate::Result;
use crate::signature::{self, NAMESPACE, signer};
use ring::rand::SystemRandom;
use ring::signature::Ed25519KeyPair;
use std::fs::{self, DirBuilder};
use std::hash::{BuildHasher, RandomState};
use std::io::{self, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use weir_net::tls::request::{certifies, requested_key};

const AUTHOR_CHARS_MAX: usize = 64;

/// The holder of a key for orders.
pub enum Signer {
    /// The path of a key from `ssh-keygen`.
    File(PathBuf),
    /// A key that exists only in this process, for `weir demo`.
    Temporary(Ed25519KeyPair),
}

impl Signer {
    /// Also returns its line for `order_keys`.
    pub fn temporary() -> Result<(Signer, String)> {
        let seed = ring::rand::generate::<[u8; 32]>(&SystemRandom::new());
        let pair = seed.ok().and_then(|it| Ed25519KeyPair::from_seed_unchecked(&it.expose()).ok());
        let pair = pair.ok_or("cannot read random numbers")?;
        let line = signature::public_line(&pair);
        Ok((Signer::Temporary(pair), line))
    }

    pub(super) fn sign(&self, messages: &[Vec<u8>]) -> Result<Vec<Vec<u8>>> {
        match self {
            Signer::File(key) => sign(key, messages),
            Signer::Temporary(pair) => {
                Ok(messages.iter().map(|it| signature::sign(pair, it)).collect())
            }
        }
    }

    pub(super) fn author(&self) -> String {
        match self {
            Signer::File(key) => author(key),
            Signer::Temporary(_) => String::new(),
        }
    }
}

/// One call signs all messages, so there is one prompt.
pub fn sign(key: &Path, messages: &[Vec<u8>]) -> Result<Vec<Vec<u8>>> {
    let name = format!("weir-orders-{:016x}", RandomState::new().hash_one(()));
    let directory = std::env::temp_dir().join(name);
    let failed = |error: io::Error| format!("cannot sign with {}: {error}", key.display());
    DirBuilder::new().mode(0o700).create(&directory).map_err(failed)?;
    let signatures = sign_in(&directory, key, messages);
    let _ = fs::remove_dir_all(&directory);
    let signatures = signatures.map_err(failed)?;
    match messages
        .iter()
        .zip(&signatures)
        .all(|(message, it)| signer(NAMESPACE, message, it).is_some())
    {
        true => Ok(signatures),
        false => Err(format!("{} is not an Ed25519 key: use ssh-keygen -t ed25519", key.display())),
    }
}

/// Has the company's CA certify a site's key. The request may name nothing but that site.
pub fn certify(command: &str, request: &str, site: &str) -> Result<Vec<u8>> {
    let refusal = "refused its request, which is malformed or asks for more than the site's name";
    let key = requested_key(request, site).ok_or(refusal)?;
    let failed = |error: io::Error| format!("cannot run the command of --sign: {error}");
    let mut shell = Command::new("sh");
    shell.args(["-c", command]).env("WEIR_SITE", site).stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut child = shell.spawn().map_err(failed)?;
    // A request fits the pipe. A command that does not read it fails below.
    let _ = child.stdin.take().map(|mut input| input.write_all(request.as_bytes()));
    let output = child.wait_with_output().map_err(failed)?;
    match (output.status.success(), certifies(&output.stdout, &key)) {
        (true, true) => Ok(output.stdout),
        (true, false) => Err("the command of --sign has printed no certificate for its key".into()),
        (false, _) => Err(format!("the command of --sign has failed ({})", output.status)),
    }
}

/// The comment of a key's public half, which usually names its owner, or else the user's login.
pub fn author(key: &Path) -> String {
    let mut public = key.as_os_str().to_owned();
    if key.extension().is_none_or(|it| it != "pub") {
        public.push(".pub");
    }
    let text = fs::read_to_string(public).unwrap_or_default();
    let comment = text.lines().next().and_then(|line| line.splitn(3, ' ').nth(2)).map(String::from);
    let name = comment.or_else(|| std::env::var("USER").ok()).unwrap_or_default();
    name.trim().chars().take(AUTHOR_CHARS_MAX).collect()
}

fn sign_in(directory: &Path, key: &Path, messages: &[Vec<u8>]) -> io::Result<Vec<Vec<u8>>> {
    let files: Vec<_> = (0..messages.len()).map(|it| directory.join(it.to_string())).collect();
    files.iter().zip(messages).try_for_each(|(file, message)| fs::write(file, message))?;
    let mut command = Command::new("ssh-keygen");
    command.args(["-q", "-Y", "sign", "-n", NAMESPACE, "-f"]).arg(key).args(&files);
    let status = command.stdout(Stdio::null()).status();
    let missing = |error| io::Error::other(format!("cannot run OpenSSH's ssh-keygen: {error}"));
    if !status.map_err(missing)?.success() {
        return Err(io::Error::other("ssh-keygen has failed"));
    }
    files.iter().map(|file| fs::read(file.with_extension("sig"))).collect()
}
