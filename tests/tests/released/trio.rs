//! A site of three gateways on loopback, whose data directories can come from a fixture.

use super::level::raise_level;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::Duration;
use weir_tests::{Gateway, free_port, wait_for};

pub const LIMIT: Duration = Duration::from_secs(120);

/// Returns gateways that are not started yet. Their data directories are `1`, `2` and `3` in
/// `folder`, and their configurations begin with `config`.
pub fn new(folder: &Path, logs: [&str; 3], config: &str) -> [Gateway; 3] {
    let secret = folder.join("secret");
    fs::write(&secret, "the secret of a site under test").unwrap();
    fs::set_permissions(&secret, fs::Permissions::from_mode(0o600)).unwrap();
    let peers = [(); 3].map(|()| format!("127.0.0.1:{}", free_port()));
    let voters = [1, 2, 3].map(|id| format!("{id}@{}", peers[id - 1]));
    [1, 2, 3].map(|id| {
        Gateway::new(&format!("released-site-{id}"))
            .in_folder(&folder.join(id.to_string()))
            .set(&format!("flash.bytes={}", logs[id - 1]))
            .set("flash.keep_until_full=true")
            .config(&format!(
                "{config}\n[node]\nid = {id}\n[peer]\nlisten = {:?}\n\
                 [cluster]\nvoters = {voters:?}\nsecret_file = {secret:?}\n",
                peers[id - 1]
            ))
    })
}

/// Starts the gateways that are not running, and waits until all have joined the site.
pub fn start(site: &mut [Gateway; 3]) {
    site.iter_mut().filter(|gateway| !gateway.is_running()).for_each(Gateway::launch);
    site.iter_mut().for_each(|gateway| gateway.try_serve(LIMIT).unwrap());
    for gateway in site {
        wait_for("the site", LIMIT, || gateway.http("/readyz?site").filter(|it| it.0 == 200));
    }
}

pub fn start_at_highest_level(site: &mut [Gateway; 3]) {
    start(site);
    raise_level(&site[0]);
}

pub fn bootstrap(site: &[Gateway; 3]) -> String {
    site.each_ref().map(Gateway::bootstrap).join(",")
}

/// Kills the gateways, and checks their logs.
pub fn check_logs(site: &mut [Gateway; 3]) {
    site.iter_mut().for_each(Gateway::kill);
    for gateway in site {
        gateway.weir(&["log", "check", gateway.data().to_str().unwrap()]).success();
    }
}
