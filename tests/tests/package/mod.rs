//! The Debian package, built from the arm64 binary and installed in an arm64 Debian system.

mod site;

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::OnceLock;
use std::time::Duration;
use weir_tests::arm::{AMD64, ARM64, ARMV6, ARMV7, Debian, arm64_binary, built, script, stripped};
use weir_tests::tools::{command, run, run_for, run_with_input, signal};
use weir_tests::{folder, free_port, program, release_binary, root, skipped, wait_for};

/// The package, made once; nothing where there is no arm64 build.
fn package(what: &str) -> Option<PathBuf> {
    static MADE: OnceLock<PathBuf> = OnceLock::new();
    let binary = arm64_binary(what)?;
    Some(MADE.get_or_init(|| packed(ARM64, &binary)).clone())
}

/// The package for PCs and servers, which is made from the binary under test.
fn package_for_pcs() -> &'static Path {
    static MADE: OnceLock<PathBuf> = OnceLock::new();
    MADE.get_or_init(|| packed(AMD64, stripped()))
}

fn packed(target: &str, binary: &Path) -> PathBuf {
    let mut package = script("boards/package");
    package.arg(target).arg("--binary").arg(binary);
    package.env("WEIR_PAGES", program("pages")).env("DPKG_DEB_COMPRESSOR_LEVEL", "1");
    PathBuf::from(run_for(&mut package, Duration::from_secs(600)).success().trim())
}

/// A Debian and the package's place in it.
fn debian_with_package(what: &str) -> Option<(Debian, &'static str)> {
    let package = package(what)?;
    let debian = Debian::new(what)?;
    fs::copy(package, debian.path("/root/weir.deb")).unwrap();
    Some((debian, "/root/weir.deb"))
}

#[test]
fn lintian_finds_no_error_in_the_package() {
    check_by_lintian(package_for_pcs());
    let Some(package) = package("lintian") else { return };
    check_by_lintian(&package);
}

fn check_by_lintian(package: &Path) {
    let mut lintian = Command::new("lintian");
    lintian.args(["--fail-on", "error"]).arg(package);
    let said =
        weir_tests::tools::run_for(&mut lintian, std::time::Duration::from_secs(600)).success();
    assert!(!said.contains("E: "), "{said}");
}

#[test]
fn the_packages_for_32_bits_are_clean_too() {
    for target in [ARMV7, ARMV6] {
        let binary = built(target);
        if !binary.exists() {
            skipped(&format!("the package for {target}: tests/run --boards builds it"));
            continue;
        }
        let package = packed(target, &binary);
        check_by_lintian(&package);
        let fields = run(Command::new("dpkg-deb").arg("--field").arg(&package)).success();
        assert!(fields.contains("Architecture: armhf\n"), "{fields}");
        assert!(fields.contains("libc6 (>= 2."), "{fields}");
    }
}

#[test]
fn the_same_source_makes_the_same_package() {
    let Some(package) = package("the same bytes again") else { return };
    let first = fs::read(&package).unwrap();
    packed(ARM64, &arm64_binary("the same bytes again").unwrap());
    assert!(first == fs::read(&package).unwrap(), "{} differs", package.display());
}

#[test]
fn the_package_has_the_licences_of_the_code_in_its_binary() {
    let tree = folder("licences");
    run(Command::new("dpkg-deb").arg("--extract").arg(package_for_pcs()).arg(&tree)).success();
    let text = fs::read_to_string(tree.join("usr/share/weir/third-party-licences.txt")).unwrap();
    for part in ["\nrustls ", "Copyright (c) 2018 Carl Lerche", "For Zstandard software"] {
        assert!(text.contains(part), "{part:?} is missing");
    }
    assert!(!text.contains("\nstateright "), "only tests use it");
}

#[test]
fn the_package_holds_what_a_user_looks_for() {
    check_contents(package_for_pcs(), "amd64");
    let Some(package) = package("contents of the package") else { return };
    check_contents(&package, "arm64");
}

fn check_contents(package: &Path, architecture: &str) {
    let list = run(Command::new("dpkg-deb").arg("--contents").arg(package)).success();
    for path in [
        "./usr/bin/weir",
        "./usr/lib/systemd/system/weir.service",
        "./usr/share/doc/weir/NEWS.gz",
        "./usr/share/weir/weir.toml",
        "./usr/share/weir/monitoring/alerts.yml",
        "./usr/share/weir/monitoring/fleet-grafana.json",
        "./usr/lib/sysusers.d/weir.conf",
        "./usr/share/man/man1/weir-topic-create.1.gz",
        "./usr/share/bash-completion/completions/weir",
        "./usr/share/zsh/vendor-completions/_weir",
        "./usr/share/fish/vendor_completions.d/weir.fish",
    ] {
        assert!(list.lines().any(|line| line.ends_with(path)), "{path} is missing in\n{list}");
    }
    let fields = run(Command::new("dpkg-deb").arg("--field").arg(package)).success();
    assert!(fields.contains(&format!("Architecture: {architecture}\n")), "{fields}");
    assert!(fields.contains("libc6 (>= 2.34)"), "{fields}");
}

/// Uses a repository that holds only what `boards/package --version` reads.
#[test]
fn versions_increase_with_each_commit_and_survive_a_shallow_clone_or_an_archive() {
    let folder = folder("versions");
    let shell = |line: &str| {
        let mut bash = Command::new("bash");
        bash.current_dir(&folder).args(["-ec", line]).env("ROOT", root()).env("HOME", &folder);
        run(bash.env_remove("SOURCE_DATE_EPOCH")).success()
    };
    let version =
        |copy: &str| shell(&format!("{copy}/boards/package --version")).trim().to_string();
    let commit = |seconds: u64| {
        let git = format!("GIT_COMMITTER_DATE='{seconds} +0900' git -C a -c user.name=a");
        shell(&format!("{git} -c user.email=a@example.invalid commit -qam a --allow-empty"));
        version("a")
    };
    shell(
        "mkdir -p a/{boards,core,bridge,edge-node}; cp -r \"$ROOT\"/{Cargo.*,cross} a
         cp -r \"$ROOT\"/boards/package{,.d} a/boards
         echo '$Format:%ct %H %(describe:tags,match=v[0-9]*)$' >a/boards/package.d/commit
         sed -i 's/^version = .*/version = \"0.4.0\"/' a/Cargo.toml; git init -q a; git -C a add .",
    );
    // Two commits in one second, as after a rebase, and one by a clock that is behind.
    let mut versions = vec!["0.1.0+git20261226163030.4299f93b12".to_string()];
    versions.extend([1_700_000_000, 1_700_000_000, 1_600_000_000].map(commit));
    assert!(versions[1].starts_with("0.4.0~git20231114221320."), "{versions:?}");
    for edit in ["echo >>a/Cargo.lock; touch -d @1700000050 a/Cargo.lock", "rm a/cross/README.md"] {
        shell(edit);
        versions.push(version("a"));
    }
    let in_every_copy = |depth: u8| {
        shell(&format!("rm -rf shallow; git clone -q --depth {depth} \"file://$PWD/a\" shallow"));
        // Inside another repository, whose history must not count.
        shell("git init -q; mkdir -p archive; git -C a archive HEAD | tar -x -C archive");
        assert_eq!([version("shallow"), version("archive")], [version("a").as_str(); 2]);
        version("a")
    };
    commit(1_700_000_100);
    versions.push(in_every_copy(1));
    shell("git -C a tag v0.4.0");
    versions.push(in_every_copy(1));
    assert_eq!(versions.last().unwrap(), "0.4.0");
    shell("echo >>a/Cargo.lock");
    versions.push(version("a"));
    commit(1_700_000_200);
    versions.push(in_every_copy(2));
    let refusal = shell("git -C a tag v0.5.0; ! a/boards/package --version 2>&1");
    assert!(refusal.contains("tagged v0.5.0, but Cargo.toml has 0.4.0"), "{refusal}");
    shell("git -C a tag -d v0.5.0; sed -i '/^version/s/0.4.0/0.5.0/' a/Cargo.toml");
    versions.push(commit(1_700_000_300));
    shell("rm -rf a/.git");
    versions.extend([version("a"), "0.5.0".into()]);
    for pair in versions.windows(2) {
        run(command("dpkg --compare-versions").args([&pair[0], "lt", &pair[1]])).success();
    }
    fs::remove_dir_all(folder).unwrap();
}

/// The gateway as its installed unit starts it, with a manager that hears what it says of itself.
struct Service {
    child: Child,
    manager: UnixDatagram,
}

impl Service {
    fn start(debian: &Debian, settings: &[String]) -> Service {
        let unit = fs::read_to_string(debian.path("/usr/lib/systemd/system/weir.service")).unwrap();
        let line = unit.lines().find_map(|line| line.strip_prefix("ExecStart=")).unwrap();
        let state = ["-d", "-m", "750", "-o", "weir", "-g", "weir", "/var/lib/weir"];
        debian.run("install", &state).success();
        let socket = debian.path("/run/notify");
        fs::remove_file(&socket).ok();
        let manager = UnixDatagram::bind(&socket).unwrap();
        manager.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
        debian.run("chown", &["weir", "/run/notify"]).success();
        let mut start = Command::new("chroot");
        start.arg("--userspec=weir:weir").arg(&debian.root);
        start.args(line.split_whitespace());
        for setting in settings {
            start.args(["--set", setting]);
        }
        start.env("NOTIFY_SOCKET", "/run/notify").env("WATCHDOG_USEC", "3000000");
        let child = start.stdin(Stdio::null()).stdout(Stdio::null()).spawn().unwrap();
        Service { child, manager }
    }

    /// Waits until the gateway has told the manager this.
    fn hears(&self, wanted: &str) {
        let mut bytes = [0; 256];
        loop {
            let length = self.manager.recv(&mut bytes).expect("the gateway says how it is");
            if String::from_utf8_lossy(&bytes[..length]).lines().any(|line| line == wanted) {
                return;
            }
        }
    }

    fn stop(mut self) {
        signal(self.child.id(), "TERM");
        let ended =
            wait_for("it stops", Duration::from_secs(20), || self.child.try_wait().unwrap());
        assert!(ended.success(), "{ended}");
    }
}

impl Drop for Service {
    fn drop(&mut self) {
        self.child.kill().ok();
        self.child.wait().ok();
    }
}

#[test]
fn an_installed_gateway_says_that_it_is_ready_and_an_upgrade_keeps_its_data() {
    let Some((debian, deb)) = debian_with_package("installing on arm64") else { return };
    let calls = pretend_systemd(&debian);
    debian.run("dpkg", &["-i", deb]).success();
    assert!(debian.path("/etc/systemd/system/multi-user.target.wants/weir.service").is_symlink());
    assert!(called(&calls, "start weir.service"), "{}", fs::read_to_string(&calls).unwrap());
    debian.run("/usr/bin/weir", &["--version"]).success();

    let (kafka, mqtt) = (free_port(), free_port());
    let settings = [
        format!("kafka.listen=127.0.0.1:{kafka}"),
        format!("mqtt.listen=127.0.0.1:{mqtt}"),
        "http.listen=off".to_string(),
        "flash.bytes=64MiB".to_string(),
    ];
    let service = Service::start(&debian, &settings);
    service.hears("READY=1");
    service.hears("WATCHDOG=1");
    // A new gateway is closed, and its first user is made on it.
    let publish = format!("mosquitto_pub -p {mqtt} -t a/b -m kept -q 1");
    assert_eq!(run(&mut command(&publish)).code, Some(5));
    let mut add = Command::new(release_binary());
    add.args(["user", "add", "ann", "--bootstrap", &format!("127.0.0.1:{kafka}")]);
    run_with_input(&mut add, b"water-21\n").success();
    run(&mut command(&format!("{publish} -u ann -P water-21"))).success();
    service.stop();

    fs::write(&calls, "").unwrap();
    debian.run("dpkg", &["-i", deb]).success();
    assert!(called(&calls, "restart weir.service"), "{}", fs::read_to_string(&calls).unwrap());
    let service = Service::start(&debian, &settings);
    service.hears("READY=1");
    let login = "-X security.protocol=SASL_PLAINTEXT -X sasl.mechanisms=SCRAM-SHA-512 \
                 -X sasl.username=ann -X sasl.password=water-21";
    let line = format!("kcat -b 127.0.0.1:{kafka} {login} -C -t sensors -o beginning -e -q");
    assert_eq!(run(&mut command(&line)).success(), "kept\n");
    service.stop();

    debian.run("dpkg", &["--remove", "weir"]).success();
    assert!(called(&calls, "stop weir.service"), "{}", fs::read_to_string(&calls).unwrap());
    assert!(debian.path("/var/lib/weir/flash.log").exists());
    assert!(debian.path("/etc/weir/weir.toml").exists());
}

/// Replaces `systemctl` with a script that records its calls. Commands that only change files still
/// run.
fn pretend_systemd(debian: &Debian) -> PathBuf {
    fs::create_dir_all(debian.path("/run/systemd/system")).unwrap();
    let systemctl = debian.path("/bin/systemctl");
    fs::rename(&systemctl, debian.path("/bin/systemctl.real")).unwrap();
    let pretence = "#!/bin/sh\necho \"$*\" >>/run/calls\ncase \"$*\" in\n\
        *preset\\ *) exec /bin/systemctl.real \"$@\" ;;\n*is-enabled*) echo enabled ;;\nesac\n";
    fs::write(&systemctl, pretence).unwrap();
    fs::set_permissions(systemctl, fs::Permissions::from_mode(0o755)).unwrap();
    debian.path("/run/calls")
}

fn called(calls: &Path, wanted: &str) -> bool {
    fs::read_to_string(calls).unwrap_or_default().lines().any(|call| call.ends_with(wanted))
}

#[test]
fn a_purge_deletes_the_data_only_when_it_was_told_to() {
    let Some((debian, deb)) = debian_with_package("purging on arm64") else { return };
    let data = debian.path("/var/lib/weir");
    let purge = |answer: Option<&str>| {
        debian.run("dpkg", &["-i", deb]).success();
        fs::create_dir_all(&data).unwrap();
        if let Some(answer) = answer {
            let choice =
                format!("echo weir weir/purge-data boolean {answer} | debconf-set-selections");
            debian.run("sh", &["-c", &choice]).success();
        }
        let output = debian.run("dpkg", &["--purge", "weir"]);
        assert!(!debian.path("/etc/weir").exists(), "{}", output.stderr);
        (data.exists(), output.stdout + &output.stderr)
    };
    let (kept, said) = purge(None);
    assert!(kept && said.contains("its data stays in /var/lib/weir"), "{said}");
    assert!(purge(Some("false")).0);
    assert!(!purge(Some("true")).0);
    let (kept, said) = purge(None);
    assert!(kept, "an answer is good for one purge: {said}");
}

#[test]
fn a_wrong_target_or_binary_is_said_in_a_sentence() {
    let unknown = run(script("boards/package").arg("mips"));
    assert_eq!(unknown.code, Some(2), "{}", unknown.stderr);
    assert!(unknown.stderr.contains("mips is none of the targets"), "{}", unknown.stderr);
    let nothing = run(script("boards/package").args([ARM64, "--binary", "/nowhere/weir"]));
    assert_eq!(nothing.code, Some(1), "{}", nothing.stderr);
    assert!(nothing.stderr.contains("there is no /nowhere/weir"), "{}", nothing.stderr);
    let other = run(script("boards/package").args([ARM64, "--binary", "/bin/true"]));
    assert_eq!(other.code, Some(1), "{}", other.stderr);
    assert!(other.stderr.contains("is not a program for"), "{}", other.stderr);
}
