//! `boards/release` with binaries that are already built, and the workflow that publishes it.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;
use weir_tests::arm::{AMD64, ARM64, ARMV6, ARMV7, built, script, stripped};
use weir_tests::tools::{Output, command, run, run_for, run_with_input};
use weir_tests::{boards, cache, folder, installed, program, root, skipped};

/// Runs a script of `tests/clients/release`.
fn check_with(script: &str, args: &[&Path]) {
    let mut check = Command::new(installed("release").join("release/bin/python3"));
    check.arg(root().join("tests/clients/release").join(script)).args(args);
    check.env("WEIR_CROSS_CACHE", cache().join("cross"));
    run_for(&mut check, Duration::from_secs(900)).success();
}

/// Runs the commands under "Verify" in the manual.
fn verify(downloads: &Path) -> Output {
    let page = fs::read_to_string(root().join("boards/README.md")).unwrap();
    let (_, section) = page.split_once("## Verify\n").unwrap();
    let commands = section.split("```").nth(1).unwrap().strip_prefix("sh").unwrap();
    run(Command::new("bash").args(["-c", commands]).current_dir(downloads))
}

/// Makes a signed release, and checks that it holds exactly the files with these endings.
fn check(options: &[String], endings: &[&str]) {
    let folder = folder("release");
    let (key, out) = (folder.join("key"), folder.join("with space"));
    run(command("ssh-keygen -q -t ed25519 -N").arg("").arg("-f").arg(&key)).success();
    let mut release = script("boards/release");
    release.arg("--fast").arg("--key").arg(&key).arg("--out").arg(&out).args(options);
    release.env("WEIR_PAGES", program("pages")).env("CARGO_TARGET_DIR", folder.join("target"));
    if std::env::var_os("WEIR_BOARDS_CACHE").is_none() {
        release.env("WEIR_BOARDS_CACHE", cache().join("boards"));
    }
    let made = run_for(&mut release, Duration::from_secs(3_600));
    if made.code == Some(3) {
        return skipped(&format!("boards/release: {}", made.stderr));
    }
    assert_eq!(Path::new(made.success().trim()), out.canonicalize().unwrap());

    let version = run(script("boards/package").arg("--version")).success();
    let mut names = vec!["RELEASE_NOTES.md".to_string()];
    if endings.contains(&"_raspberry-pi.img.xz") {
        names.push("weir.rpi-imager-manifest".into());
    }
    for ending in endings {
        names.push(format!("weir_{}{ending}", version.trim()));
        if ![".oci.tar", "_raspberry-pi.packages"].contains(ending) {
            names.push(format!("weir_{}{ending}.cdx.json", version.trim()));
        }
    }
    check_with("files.py", &[&out]);
    let verified = verify(&out).success();
    let listed: Vec<_> = verified.lines().filter_map(|line| line.strip_suffix(": OK")).collect();
    assert_eq!(listed, names);
    let public = fs::read_to_string(out.join("release.pub")).unwrap();
    fs::write(folder.join("signers"), format!("weir {public}")).unwrap();
    let is_signed = |name: &str, namespace: &str| {
        let line =
            format!("ssh-keygen -Y verify -f ../signers -I weir -n {namespace} -s {name}.sig");
        let file = fs::read(out.join(name)).unwrap();
        run_with_input(command(&line).current_dir(&out), &file).code == Some(0)
    };
    assert!(is_signed("SHA256SUMS", "weir-release") && !is_signed("SHA256SUMS", "weir-update"));
    let packages: Vec<_> = names.iter().filter(|name| name.ends_with(".deb")).collect();
    for name in &packages {
        assert!(is_signed(name, "weir-update"), "{name}");
        let field = run(Command::new("dpkg-deb").arg("-f").arg(out.join(name)).arg("Version"));
        assert_eq!(field.success(), version);
    }
    let systems: Vec<_> = names.iter().filter(|name| name.ends_with(".system")).collect();
    assert!(systems.iter().all(|name| is_signed(name, "weir-update")));
    let signatures = packages.len() + systems.len();
    assert_eq!(fs::read_dir(&out).unwrap().count(), names.len() + signatures + 3);

    run(Command::new("sed").args(["-i", "1d"]).arg(out.join("SHA256SUMS"))).success();
    assert_ne!(verify(&out).code, Some(0), "edited checksums are accepted");

    let again = run(&mut release);
    assert!(again.code == Some(1) && again.stderr.contains("exists: remove it"), "{again:?}");
    fs::remove_dir_all(folder).unwrap();
}

/// A small program stands in for Weir, to save time.
#[test]
fn a_release_for_pcs_has_checksums_and_signatures() {
    if !cfg!(target_arch = "x86_64") {
        return skipped("boards/release: the test needs an x86-64 machine");
    }
    let options = ["--target", AMD64, "--binary", &format!("{AMD64}=/bin/true")].map(String::from);
    check(&options, &[".oci.tar", "_amd64.deb", "_amd64.docker.tar"]);
}

#[test]
fn the_workflow_publishes_a_tag_completely_or_not_at_all() {
    if !cfg!(target_arch = "x86_64") {
        return skipped("the release workflow: the test needs an x86-64 machine");
    }
    let folder = folder("workflow");
    check_with("workflow.py", &[&folder, &program("pages")]);
    fs::remove_dir_all(folder).unwrap();
}

#[test]
fn actionlint_accepts_the_workflow() {
    let actionlint = installed("release").join("actionlint/bin/actionlint");
    if !actionlint.exists() {
        return skipped("actionlint: tests/setup/install needs micromamba for it");
    }
    run(Command::new(actionlint).arg(root().join(".github/workflows/release.yml"))).success();
}

#[test]
fn a_full_release_has_every_package_and_image() {
    let mut binaries = [ARM64, ARMV7, ARMV6].map(|target| (target, built(target))).to_vec();
    if !boards() || binaries.iter().any(|(_, binary)| !binary.exists()) {
        return skipped("a full release: tests/run --boards");
    }
    binaries.push((AMD64, stripped().into()));
    let option = |(target, binary): &(&str, PathBuf)| {
        ["--binary".to_string(), format!("{target}={}", binary.display())]
    };
    let endings = [
        ".oci.tar",
        "_amd64.deb",
        "_amd64.docker.tar",
        "_arm64.deb",
        "_arm64.docker.tar",
        "_armhf.deb",
        "_armv6.deb",
        "_armv7.docker.tar",
        "_raspberry-pi.img.xz",
        "_raspberry-pi.packages",
        "_raspberry-pi.system",
    ];
    check(&binaries.iter().flat_map(option).collect::<Vec<_>>(), &endings);
}
