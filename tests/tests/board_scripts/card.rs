//! A card without a board: its scripts run on this machine, with every path in a scratch directory.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::Command;
use weir_tests::tools::{self, Output};
use weir_tests::{folder, release_binary, root};

/// The prefix of the directories of scripts.
const SCRIPTS: &str = "/usr/lib/weir-";

/// Replaces the commands that would change this machine.
const STUBS: &str = r#"
systemctl() { echo "$*" >>run/systemctl; }
chown() { :; }
mount() { [[ $1 != --bind ]] || { rm -r "$3"; ln -s "$2" "$3"; }; }
"#;

pub struct Card(PathBuf);

impl Card {
    pub fn new(name: &str) -> Card {
        let card = Card(folder(&format!("card-{name}")));
        let group = tools::run(Command::new("id").arg("-g")).success();
        let source = root().join("boards/gateway/root");
        for directory in ["/usr/lib/weir-gateway", "/usr/lib/weir-update", "/usr/sbin"] {
            for entry in fs::read_dir(source.join(&directory[1..])).unwrap() {
                let path = entry.unwrap().path();
                let mut text = fs::read_to_string(&path).unwrap();
                for place in [
                    SCRIPTS,
                    "/run/",
                    "/etc/",
                    "/boot/",
                    "/var/",
                    "/proc/",
                    "/sys/bus",
                    "/sys/class/net",
                ] {
                    text = text.replace(place, &format!("@SCRATCH@{place}"));
                }
                let text = text
                    .replace("@SCRATCH@", &card.0.to_string_lossy())
                    .replace("-o root ", "")
                    .replace("-g weir", &format!("-g {}", group.trim()))
                    .replace("-group weir", &format!("-gid {}", group.trim()))
                    .replace("$EUID", "0");
                let name = path.file_name().unwrap().to_string_lossy();
                card.write(&format!("{}/{name}", &directory[1..]), text);
            }
        }
        for name in [
            "etc/keepalived/weir.conf",
            "etc/keepalived/weir-ready",
            "etc/systemd/network/45-tethered.network",
        ] {
            card.write(name, fs::read(source.join(name)).unwrap());
        }
        card.write("etc/machine-id", "0123456789abcdef\n");
        card.write("etc/weir/weir.toml", "");
        card.write("proc/cmdline", "quiet\n");
        card.write("proc/sys/kernel/hostname", "");
        card.write("run/gateway/part", "none");
        card.write("run/gateway/disk", "none");
        fs::create_dir_all(card.path("run/gateway/state")).unwrap();
        fs::create_dir_all(card.path("boot/firmware/secrets")).unwrap();
        card
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.0.join(name)
    }

    pub fn write(&self, name: &str, content: impl AsRef<[u8]>) {
        fs::create_dir_all(self.path(name).parent().unwrap()).unwrap();
        fs::write(self.path(name), content).unwrap();
    }

    /// Saves a file on the first partition.
    pub fn save(&self, name: &str, content: impl AsRef<[u8]>) {
        self.write(&format!("boot/firmware/{name}"), content);
    }

    /// Returns a file's text, which is empty if the file is missing.
    pub fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap_or_default()
    }

    pub fn mode(&self, name: &str) -> u32 {
        fs::metadata(self.path(name)).unwrap().permissions().mode() & 0o777
    }

    /// Creates an ssh key pair and returns its public key.
    pub fn key(&self, name: &str) -> String {
        let mut keygen = Command::new("ssh-keygen");
        keygen.args(["-q", "-t", "ed25519", "-N", "", "-C", "ann's laptop", "-f"]);
        tools::run(keygen.arg(self.path(name))).success();
        self.read(&format!("{name}.pub")).trim().into()
    }

    /// Runs bash in the scratch directory.
    pub fn bash(&self, commands: &str) -> Output {
        let mut bash = Command::new("bash");
        tools::run(bash.arg("-c").arg(format!("{STUBS}{commands}")).current_dir(&self.0))
    }

    /// Defines the functions of a script, which end at the line `main`, and runs the commands.
    pub fn call(&self, script: &str, main: &str, commands: &str) -> Output {
        let text = self.read(script);
        let (functions, _) = text.split_once(&format!("\n{main}")).unwrap();
        self.bash(&format!("{functions}\n{commands}"))
    }

    /// Runs steps of `setup` as a boot does, and returns the problems that they report.
    pub fn setup(&self, steps: &str) -> String {
        self.write("run/gateway/problems", "");
        let commands = format!(
            "node=1 board=test medium=sd memory_max=128M flushes_per_second_sd=20\n\
             flush_window=800us checkpoint_bytes=16MiB\n\
             for it in read_imager check_settings name_it {steps}; do step $it $it; done"
        );
        self.call("usr/lib/weir-gateway/setup", "board=''", &commands).success();
        self.read("run/gateway/problems")
    }

    /// Returns the generated configuration, after Weir has accepted it.
    pub fn configuration(&self) -> String {
        let mut check = Command::new(release_binary());
        check.args(["config", "check", "--config"]).arg(self.path("run/gateway/weir.toml"));
        let variables = self.read("run/gateway/weir.env");
        tools::run(check.envs(variables.lines().filter_map(|line| line.split_once('=')))).success();
        self.read("run/gateway/weir.toml").replace(&*self.0.to_string_lossy(), "")
    }
}

impl Drop for Card {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            fs::remove_dir_all(&self.0).ok();
        }
    }
}

#[track_caller]
pub fn assert_has(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "{part:?} is missing in:\n{text}");
    }
}

/// Encodes text as PowerShell's `>` does.
#[allow(clippy::little_endian_bytes)] // The format is Windows's.
pub fn utf16(text: &str) -> Vec<u8> {
    let text = format!("\u{feff}{}", text.replace('\n', "\r\n"));
    text.encode_utf16().flat_map(u16::to_le_bytes).collect()
}
