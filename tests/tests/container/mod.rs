//! The container image and its Compose example, and `boards/release`, which publishes it.

mod release;
mod runc;

use runc::{Container, PATIENCE, configuration, is_permitted, unpack};
use serde_json::Value;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;
use weir_tests::arm::{AMD64, ARM64, ARMV7, built, emulated, script, stripped};
use weir_tests::network::End;
use weir_tests::tools::{command, run, run_for};
use weir_tests::{Gateway, Network, boards, folder, root, skipped, wait_for};

/// Runs `boards/container`, and returns the OCI archive followed by those for `docker load`.
fn images(binaries: &[(&str, &Path)]) -> Option<Vec<PathBuf>> {
    if !cfg!(target_arch = "x86_64") {
        skipped("the container image: the tests need an x86-64 machine");
        return None;
    }
    let mut make = script("boards/container");
    make.arg("--fast").arg("--out").arg(folder("images"));
    make.args(binaries.iter().map(|(target, binary)| format!("{target}={}", binary.display())));
    let made = run_for(&mut make, Duration::from_secs(900));
    if made.code == Some(3) {
        skipped(&format!("the container image: {}", made.stderr));
        return None;
    }
    let mut paths: Vec<PathBuf> = made.success().lines().map(PathBuf::from).collect();
    paths.sort_by_key(|path| !path.to_str().unwrap().ends_with(".oci.tar"));
    assert_eq!(paths.len(), binaries.len() + 1, "{paths:?}");
    Some(paths)
}

fn remove(images: &[PathBuf]) {
    fs::remove_dir_all(images[0].parent().unwrap()).unwrap();
}

/// Has docker-compose validate the example, and returns the gateway's environment.
fn environment_of_the_compose_example(host: &str) -> Vec<String> {
    let mut config = command("docker-compose -f boards/compose.yaml config");
    let resolved = run(config.current_dir(root()).env("GATEWAY_HOST", host)).success();
    let settings = resolved.lines().map(str::trim).filter(|line| line.starts_with("WEIR_"));
    let settings: Vec<String> = settings.map(|line| line.replacen(": ", "=", 1)).collect();
    assert!(settings.contains(&"WEIR_MIRROR_0_BOOTSTRAP=kafka:9092".into()), "{resolved}");
    settings
}

/// Follows the manual with the image's own ports and the Compose example's settings. A second
/// gateway stands in for the central Kafka, which the container finds by name.
#[test]
fn a_container_takes_mqtt_serves_kafka_and_mirrors_across_a_kill() {
    let Some(images) = images(&[(AMD64, stripped())]) else { return };
    let network = Network::new(1);
    let host = network.address(End::Gateway(1));
    let mut centre = Gateway::new("container-centre").on_host(&network.address(End::Clients));
    let port = format!("kafka:{}", centre.kafka_port);
    let environment = environment_of_the_compose_example(&host);
    let environment: Vec<_> = environment.iter().map(|e| e.replace("kafka:9092", &port)).collect();
    let Some(mut container) = Container::new(&images[0], network, &environment) else { return };
    container.start();
    let ca = container.volume().join("tls/ca.pem").display().to_string();
    let publish = |more: &str| {
        let line = format!("mosquitto_pub -h {host} -t plant/line1/temp -q 1 {more}");
        run(&mut command(&line))
    };

    let tls = format!("-p 8883 --cafile {ca}");
    assert_eq!(publish(&format!("{tls} -m anonymous")).code, Some(5));
    for port in [1883, 8080, 9092] {
        assert!(std::net::TcpStream::connect((host.as_str(), port)).is_err(), "{port} is open");
    }
    container.exec("weir user add admin", "water-21\n").success();
    let login = format!("{tls} -u admin -P water-21");
    publish(&format!("{login} -m 21.5")).success();
    assert_eq!(container.stop("KILL").code(), Some(137));

    container.start();
    publish(&format!("{login} -m 21.6")).success();
    let kcat = format!(
        "kcat -b {host}:9094 -X security.protocol=SASL_SSL -X ssl.ca.location={ca} \
         -X sasl.mechanism=SCRAM-SHA-512 -X sasl.username=admin -X sasl.password=water-21 \
         -C -t sensors -o beginning -e -q"
    );
    assert_eq!(run(&mut command(&kcat)).success(), "21.5\n21.6\n");
    let curl =
        format!("curl -sS --noproxy * --cacert {ca} -u admin:water-21 https://{host}:8443/readyz");
    assert_eq!(run(&mut command(&curl)).success(), "serving\n");
    assert_eq!(container.health_check(&["--http", "127.0.0.1:8081"]).code, Some(1));

    centre.start();
    let kcat = format!("kcat -b {} -C -t gw1.sensors -o beginning -e -q", centre.bootstrap());
    wait_for("both readings are at the centre, once", PATIENCE, || {
        (centre.weir(&["topic", "list"]).stdout.contains("gw1.sensors")
            && run(&mut command(&kcat)).stdout == "21.5\n21.6\n")
            .then_some(())
    });
    assert!(container.stop("TERM").success());
    assert_eq!(fs::metadata(container.volume().join("flash.log")).unwrap().uid(), 65532);
    remove(&images);
}

/// A small program stands in for Weir, to save time.
#[test]
fn both_archives_hold_the_same_image_and_are_reproducible() {
    let binary = Path::new("/bin/true");
    let Some(first) = images(&[(AMD64, binary)]) else { return };
    let image = configuration("oci-archive", &first[0], "amd64");
    assert_eq!(configuration("docker-archive", &first[1], "amd64"), image);
    assert_eq!(image["config"]["User"], "65532:65532");
    assert_eq!(image["config"]["Volumes"], serde_json::json!({ "/data": {} }));
    // Copying verifies the digest of every layer.
    let copy = format!("dir:{}", first[1].with_extension("copy").display());
    let source = format!("docker-archive:{}:weir:latest", first[1].display());
    run(command("skopeo copy --quiet").arg(source).arg(copy)).success();

    let second = images(&[(AMD64, binary)]).unwrap();
    for (first, second) in first.iter().zip(&second) {
        assert!(fs::read(first).unwrap() == fs::read(second).unwrap(), "{first:?} differs");
    }
    remove(&first);
    remove(&second);
}

#[test]
fn each_architecture_runs_with_only_the_files_of_its_image() {
    let (what, arm64, armv7) = ("the container images for ARM", built(ARM64), built(ARMV7));
    if !boards() || !arm64.exists() || !armv7.exists() {
        return skipped(&format!("{what}: tests/run --boards"));
    }
    if !is_permitted(what) {
        return;
    }
    let binaries = [(ARM64, arm64.as_path()), (ARMV7, armv7.as_path()), (AMD64, stripped())];
    let Some(images) = images(&binaries) else { return };
    let mut inspect = command("skopeo inspect --raw");
    let index = run(inspect.arg(format!("oci-archive:{}", images[0].display()))).success();
    let index: Value = serde_json::from_str(&index).unwrap();
    assert_eq!(index["manifests"].as_array().unwrap().len(), 3, "{index}");
    for (target, architecture) in [(ARM64, "arm64"), (ARMV7, "arm")] {
        let unpacked = folder("image");
        let root = unpack(&images[0], architecture, &unpacked);
        let certificates = fs::read_to_string(root.join("etc/ssl/certs/ca-certificates.crt"));
        assert!(certificates.unwrap().matches("-----BEGIN CERTIFICATE-----\n").count() > 100);
        let qemu = emulated(target, Path::new(""), &[]).remove(0);
        fs::copy(Path::new("/usr/bin").join(qemu), root.join("qemu")).unwrap();
        let mut version = Command::new("chroot");
        version.arg("--userspec=65532:65532").arg(&root).args(["/qemu", "/usr/bin/weir", "-V"]);
        assert!(run(&mut version).success().starts_with("weir "));
        fs::remove_dir_all(unpacked).unwrap();
    }
    remove(&images);
}

#[test]
fn wrong_arguments_are_explained() {
    let text = format!("{AMD64}={}", root().join("LICENSE").display());
    for (name, arguments, code, message) in [
        ("container", vec!["mips"], 2, "there is no image for mips"),
        ("container", vec!["x86_64-unknown-linux-gnu=/nowhere"], 1, "there is no /nowhere"),
        ("container", vec![&text], 1, "is not a program for"),
        ("release", vec!["--only", "cards"], 2, "use packages, container or card"),
        ("release", vec!["--only", "card", "--target", AMD64], 2, "there is no card for"),
        ("release", vec!["--target", AMD64, "--binary", &text], 1, "is not a program for"),
        ("release", vec!["--target", AMD64, "--key", "/nowhere"], 1, "is not a private SSH key"),
    ] {
        let out = folder("wrong-arguments");
        let output = run(script(&format!("boards/{name}")).args(arguments).arg("--out").arg(&out));
        assert!(output.code == Some(code) && output.stderr.contains(message), "{output:?}");
        fs::remove_dir(out).expect("nothing is left behind");
    }
}
