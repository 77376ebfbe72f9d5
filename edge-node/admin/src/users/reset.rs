//! Resets a user's password on behalf of root or the gateway's own account, without a login.
//!
//! ```text
//! reset-request   written by `weir user password --data`; the gateway deletes it within a second
//! reset-response  written by the gateway, and deleted by the command
//! ```
//!
//! The permission to write to the data directory is the authorization. A request holds only the
//! salted password.
//!
//! Why files: a loopback connection proves nothing about its user, and the path of a Unix socket
//! is limited to 107 bytes. Why the gateway must run: on a site, only the controller changes users.

use super::SaltedPassword;
use log::warn;
use rustix::fs::inotify;
use serde::{Deserialize, Serialize};
use std::fs::{self, File};
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, fchown};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};
use weir_client::{Bootstrap, Client, LocalNode, Settings};
use weir_net::auth::nonce;

const REQUEST: &str = "reset-request";
const RESPONSE: &str = "reset-response";
/// Far more than a name and two salted passwords.
const REQUEST_BYTES_MAX: u64 = 64 << 10;

/// Used only if inotify is not available.
const REQUEST_POLL: Duration = Duration::from_secs(1);
const RESPONSE_POLL: Duration = Duration::from_millis(50);
/// The time for which the gateway retries each of its requests to the site.
const RETRY_FOR: Duration = Duration::from_secs(10);
/// The command's waits for the gateway to accept a request, and to complete it.
const ACCEPT_TIMEOUT: Duration = Duration::from_secs(5);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);

/// The gateway that serves requests.
pub struct Gateway {
    pub data: PathBuf,
    pub password_file: Option<PathBuf>,
    /// The account that runs it.
    pub uid: u32,
    pub port: Arc<dyn LocalNode>,
}

#[derive(Deserialize, Serialize)]
struct Request {
    /// A nonce that the response repeats.
    id: String,
    user: String,
    password: Option<SaltedPassword>,
}

#[derive(Deserialize, Serialize)]
struct Response {
    id: String,
    error: Option<String>,
}

/// Has the gateway that runs in `data` set a user's password. Without a password, it only checks
/// that it could.
pub fn request(data: &Path, user: &str, password: Option<SaltedPassword>) -> Result<(), String> {
    let (id, shown) = (nonce(), data.display());
    submit(data, &Request { id: id.clone(), user: user.into(), password }).map_err(|error| {
        match error.kind() {
            ErrorKind::NotFound => format!("{shown} is not the data directory of a gateway"),
            ErrorKind::PermissionDenied => format!(
                "cannot write to {shown}: run this command as root, or as the user that runs weir"
            ),
            _ => format!("cannot write to {shown}: {error}"),
        }
    })?;
    let started = Instant::now();
    while started.elapsed() < RESPONSE_TIMEOUT {
        thread::sleep(RESPONSE_POLL);
        let bytes = fs::read(data.join(RESPONSE)).unwrap_or_default();
        if let Some(response) =
            serde_json::from_slice(&bytes).ok().filter(|it: &Response| it.id == id)
        {
            let _ = fs::remove_file(data.join(RESPONSE));
            return response.error.map_or(Ok(()), Err);
        }
        if started.elapsed() > ACCEPT_TIMEOUT && fs::remove_file(data.join(REQUEST)).is_ok() {
            return Err(format!(
                "no gateway responds in {shown}, so nothing was changed: start the gateway, or \
                 restart it after an upgrade, and try again when it is ready"
            ));
        }
    }
    Err("the gateway did not respond: its log shows whether the password was reset".into())
}

fn submit(data: &Path, request: &Request) -> io::Result<()> {
    let owner = fs::metadata(data.join("lock"))?.uid();
    let new = data.join(format!("{REQUEST}.{}", std::process::id()));
    let mut file = create(&new)?;
    // The gateway must be able to read root's file. Other users fail here.
    let submitted = fchown(&file, Some(owner), None)
        .and_then(|()| file.write_all(&serde_json::to_vec(request)?))
        .and_then(|()| fs::rename(&new, data.join(REQUEST)));
    submitted.inspect_err(|_| drop(fs::remove_file(&new)))
}

/// Creates a private file, without following a link that has its name.
fn create(path: &Path) -> io::Result<File> {
    let _ = fs::remove_file(path);
    File::options().write(true).create_new(true).mode(0o600).open(path)
}

/// Returns a file that has something to read whenever a file is renamed in the directory.
fn watch_renames(directory: &Path) -> Option<File> {
    let events = inotify::init(inotify::CreateFlags::CLOEXEC).ok()?;
    inotify::add_watch(&events, directory, inotify::WatchFlags::MOVED_TO).ok()?;
    Some(events.into())
}

/// Serves requests on a background thread until the process ends.
pub fn watch(Gateway { data, password_file, uid, port }: Gateway) -> Result<(), String> {
    // The request of an interrupted command must not take effect at some later start.
    let _ = fs::remove_file(data.join(REQUEST));
    let mut renames = watch_renames(&data);
    let serve = move || {
        loop {
            if renames.as_mut().is_none_or(|events| events.read(&mut [0; 1024]).is_err()) {
                thread::sleep(REQUEST_POLL);
            }
            let Some(request) = accept(&data.join(REQUEST), uid) else { continue };
            let mut settings = Settings::new(Bootstrap::Local(port.clone()), "weir-reset");
            settings.retry_for = RETRY_FOR;
            let (id, client) = (request.id.clone(), Client::new(settings));
            let error = smol::block_on(reset(&client, request, &password_file)).err();
            let bytes = serde_json::to_vec(&Response { id, error }).unwrap_or_default();
            if let Err(error) = create(&data.join(RESPONSE)).and_then(|mut it| it.write_all(&bytes))
            {
                warn!("cannot write {RESPONSE} in {}: {error}", data.display());
            }
        }
    };
    let thread = thread::Builder::new().name("weir-reset".into()).spawn(serve);
    thread.map(drop).map_err(|error| format!("cannot start a thread: {error}"))
}

/// Reads and deletes a request. One that cannot be deleted is ignored, since it would repeat.
fn accept(path: &Path, uid: u32) -> Option<Request> {
    let file = fs::symlink_metadata(path).ok()?;
    // Others may be able to write to a carelessly created data directory.
    let is_trusted =
        file.is_file() && [0, uid].contains(&file.uid()) && file.len() <= REQUEST_BYTES_MAX;
    let bytes = is_trusted.then(|| fs::read(path).ok()).flatten();
    fs::remove_file(path).ok()?;
    let request = serde_json::from_slice(&bytes.unwrap_or_default()).ok();
    if request.is_none() {
        warn!("ignored {}: it is damaged, or belongs to another user", path.display());
    }
    request
}

async fn reset(
    client: &Client,
    Request { user: name, password, .. }: Request,
    password_file: &Option<PathBuf>,
) -> Result<(), String> {
    let all = super::list(client).await?;
    let Some(user) = all.iter().find(|it| it.user == name) else {
        let names: Vec<&str> =
            all.iter().filter(|it| it.administrator).map(|it| &*it.user).collect();
        return Err(match names.is_empty() {
            true => format!("there is no user {name}: `weir user add {name}` creates one"),
            false => format!("there is no user {name}. Administrators: {}", names.join(", ")),
        });
    };
    if user.from != "site" {
        let file = password_file.as_ref().map_or(user.from.clone(), |it| it.display().to_string());
        return Err(format!(
            "{name} is defined in a password file: run `mosquitto_passwd {file} {name}`. On a \
             card, replace the hash of `password` in gateway.conf instead, and reboot"
        ));
    }
    let Some(password) = password else { return Ok(()) };
    super::set_password(client, &name, password).await?;
    warn!("the password of {name} was reset through the data directory, without a login");
    Ok(())
}
