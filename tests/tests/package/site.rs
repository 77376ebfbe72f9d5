//! Installs the package in three containers, and runs the first commands of `sites.md` there.

use super::package_for_pcs;
use std::fs;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use weir_tests::network::{End, Network};
use weir_tests::site::WHOLE;
use weir_tests::tools::{Output, command, run, run_with_input};
use weir_tests::{folder, root, skipped, wait_for};

const PASSWORD: &str = "water-21";

/// Makes an overlay of this machine's system the root, installs the package there, and becomes the
/// service as its unit describes it.
const BOOT: &str = r#"
mount -t tmpfs none "$1"; cd "$1"; mkdir upper work root
mount -t overlay none -o lowerdir=/,upperdir=upper,workdir=work root
mount --rbind /dev root/dev; mount -t proc none root/proc; mount -t tmpfs none root/run
cp "$2" root/weir.deb; hostname "$3"
exec chroot root sh -ec '
    dpkg --force-depends -i /weir.deb
    install -d -m 750 -o weir -g weir /var/lib/weir
    exec setpriv --reuid weir --regid weir --clear-groups \
        $(sed -n "s/^ExecStart=//p" /usr/lib/systemd/system/weir.service)'
"#;

/// A system with its own files, name and network.
struct Container {
    service: Child,
    log: PathBuf,
}

impl Container {
    fn boot(network: &Network, number: usize) -> Container {
        let home = folder(&format!("package-site-{number}"));
        let log = home.join("log");
        fs::create_dir(home.join("system")).unwrap();
        let enter = network.enter(number);
        let mut boot = Command::new(&enter[0]);
        boot.args(&enter[1..]).args(["unshare", "--mount", "--uts", "sh", "-ec", BOOT, "boot"]);
        boot.arg(home.join("system")).arg(package_for_pcs()).arg(format!("gw{number}"));
        boot.env("DEBIAN_FRONTEND", "noninteractive").stdin(Stdio::null());
        let output = fs::File::create(&log).unwrap();
        let service = boot.stdout(output.try_clone().unwrap()).stderr(output).spawn().unwrap();
        Container { service, log }
    }

    fn wait_until_ready(&mut self) {
        wait_for("the gateway is ready", WHOLE, || {
            assert_eq!(self.service.try_wait().unwrap(), None);
            fs::read_to_string(&self.log).unwrap().contains(" is ready\n").then_some(())
        });
    }

    /// Runs a line as root, who types the password when asked.
    fn run(&self, line: &str) -> Output {
        let mut enter = command(&format!("nsenter -t {} -m -u -n -r -w", self.service.id()));
        run_with_input(enter.args(["sh", "-c", line]), format!("{PASSWORD}\n").as_bytes())
    }
}

impl Drop for Container {
    fn drop(&mut self) {
        self.service.kill().ok();
        self.service.wait().ok();
        if std::thread::panicking() {
            eprintln!("-- {}\n{}", self.log.display(), fs::read_to_string(&self.log).unwrap());
        }
    }
}

#[test]
fn the_manual_leads_to_a_site_with_logins_and_tls_in_at_most_six_commands() {
    let network = Network::new(3);
    if !network.is_real() || !fs::read_to_string("/proc/filesystems").unwrap().contains("overlay") {
        return skipped("the package in three containers: no namespaces or no overlay file system");
    }
    let mut gateways = [1, 2, 3].map(|number| Container::boot(&network, number));
    gateways.iter_mut().for_each(Container::wait_until_ready);

    let manual = fs::read_to_string(root().join("edge-node/docs/sites.md")).unwrap();
    let steps: Vec<&str> = manual.split("```").nth(1).unwrap().lines().skip(1).collect();
    assert!(steps.len() <= 6, "{steps:?}");
    gateways[0].run("cat > /run/password").success();
    let mut token = String::new();
    for step in steps {
        let (line, place) = step.split_once("# on gateway ").unwrap();
        let gateway = &gateways[place[..1].parse::<usize>().unwrap() - 1];
        let login = if line.contains("--user") { "WEIR_PASSWORD_FILE=/run/password" } else { "" };
        let said = gateway.run(&format!("{login} {}", line.replace("TOKEN", &token))).success();
        if line.contains("invite") {
            token = said.trim().into();
        }
    }

    let ca = folder("package-site-ca").join("ca.pem");
    fs::write(&ca, gateways[0].run("cat /var/lib/weir/tls/ca.pem").success()).unwrap();
    let address = |number| network.address(End::Gateway(number));
    for number in 1..=3 {
        let to = format!("-h {} -p 8883 --cafile {}", address(number), ca.display());
        let publish = format!("mosquitto_pub {to} -q 1 -t pump -m reading-{number}");
        assert_eq!(run(&mut command(&publish)).code, Some(5), "gateway {number} needs no login");
        run(&mut command(&format!("{publish} -u admin -P {PASSWORD}"))).success();
    }
    let status = "WEIR_PASSWORD_FILE=/run/password weir status --json --user admin";
    wait_for("one gateway may fail", WHOLE, || {
        let status: serde_json::Value =
            serde_json::from_str(&gateways[0].run(status).stdout).ok()?;
        (status["redundancy"]["may_fail"] == 1).then_some(())
    });
    let consume = format!(
        "kcat -b {}:9094 -X security.protocol=SASL_SSL -X ssl.ca.location={} \
         -X sasl.mechanisms=SCRAM-SHA-512 -X sasl.username=admin -X sasl.password={PASSWORD} \
         -C -t sensors -o beginning -c 3 -q",
        address(3),
        ca.display()
    );
    assert_eq!(run(&mut command(&consume)).success(), "reading-1\nreading-2\nreading-3\n");
}
