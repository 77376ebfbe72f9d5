//! The limits of 32 bits on the ARMv7 and ARMv6 builds: offsets above 4 GiB and dates after 2038.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{Read, Seek, SeekFrom};
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use weir_tests::arm::{ARMV6, ARMV7, built, emulated, on_armv6, prepared};
use weir_tests::tools::{command, run, run_for};
use weir_tests::{Gateway, boards, folder, release_binary, root, skipped, wait_for};

const FOUR_GIB: u64 = 1 << 32;
const PATIENCE: Duration = Duration::from_secs(900);
/// 1 January 2040.
const FUTURE: Duration = Duration::from_secs(2_208_988_800);

/// The name and the emulator's command line of each build that is available.
fn builds(what: &str) -> Vec<(&'static str, Vec<OsString>)> {
    let mut builds = Vec::new();
    for (name, target) in [("armv7", ARMV7), ("armv6", ARMV6)] {
        let (what, binary) = (format!("{what} on {name}"), built(target));
        if !boards() || !binary.exists() {
            skipped(&format!("{what}: tests/run --boards"));
        } else if target == ARMV7 {
            builds.push((name, emulated(ARMV7, &binary, &["-cpu", "cortex-a7"])));
        } else {
            builds.extend(on_armv6(&what, &binary).map(|program| (name, program)));
        }
    }
    builds
}

fn start(gateway: &mut Gateway) {
    gateway.launch();
    gateway.try_serve(PATIENCE).unwrap();
}

fn publish(gateway: &Gateway, message: &str) {
    let line = format!("mosquitto_pub -p {} -t plant/temp -m {message} -q 1", gateway.mqtt_port);
    run(&mut command(&line)).success();
}

fn consume(gateway: &Gateway, options: &str) -> String {
    run(&mut command(&format!("kcat -b {} -C -e -q {options}", gateway.bootstrap()))).success()
}

/// The 32-bit build creates the log. The host's build fills it, which would take hours under
/// emulation. Then each 32-bit build recovers it, appends to it and reads it.
#[test]
fn records_beyond_4_gib_survive_a_kill() {
    let builds = builds("a log above 4 GiB");
    let Some((_, first)) = builds.first() else { return };
    let folder = folder("large-log");
    let gateway = |name: &str, program: &[OsString]| {
        let gateway = Gateway::new(name).in_folder(&folder.join("data")).set("flash.bytes=6GiB");
        let mut gateway = gateway.emulated(program.to_vec());
        start(&mut gateway);
        gateway
    };
    let mut expected = "at-the-start\n".to_string();
    publish(&gateway("creating", first), expected.trim());

    let mut filling = gateway("filling", &[release_binary().into()]);
    let mut noise = vec![0; 450_000];
    File::open("/dev/urandom").unwrap().read_exact(&mut noise).unwrap();
    let filler: String = noise.iter().map(|byte| format!("{byte:02x}")).collect();
    fs::write(folder.join("filler"), &filler).unwrap();
    let log = folder.join("data/flash.log");
    while fs::metadata(&log).unwrap().len() < FOUR_GIB + (64 << 20) {
        let mut produce = command(&format!("kcat -b {} -P -t filler", filling.bootstrap()));
        run_for(produce.current_dir(&folder).args(["filler"; 64]), PATIENCE).success();
    }
    assert!(filling.stop().success());

    for (name, program) in &builds {
        let mut gateway = gateway(name, program);
        let message = format!("written-by-{name}");
        publish(&gateway, &message);
        expected += &format!("{message}\n");
        gateway.kill();
        let (mut file, mut beyond) = (File::open(&log).unwrap(), Vec::new());
        file.seek(SeekFrom::Start(FOUR_GIB)).unwrap();
        file.read_to_end(&mut beyond).unwrap();
        assert!(beyond.windows(message.len()).any(|bytes| bytes == message.as_bytes()), "{name}");

        start(&mut gateway);
        assert_eq!(consume(&gateway, "-t sensors -o beginning"), expected);
        // A write whose offset had wrapped around would have damaged the first of these.
        for offset in ["beginning", "-1"] {
            let record = consume(&gateway, &format!("-t filler -c 1 -o {offset}"));
            assert!(record.trim_end() == filler, "{name}: the record at {offset} differs");
        }
        assert!(gateway.stop().success());
    }
    fs::remove_dir_all(folder).unwrap();
}

#[test]
fn a_gateway_in_2040_trusts_its_clock_and_dates_its_records() {
    let what = "a date after 2038";
    for (name, mut program) in builds(what) {
        let Some(qemu) = prepared(what, "qemu-user/usr/bin/qemu-arm") else { return };
        let gateway = Gateway::new(name);
        let ahead =
            FUTURE.as_secs() - SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs();
        let clock = gateway.folder().join("clock.so");
        let mut compile = command(&format!("gcc -shared -fPIC -DSECONDS={ahead}L -o"));
        run(compile.arg(&clock).arg(root().join("tests/clients/future_clock.c"))).success();
        // `-U` keeps the variable from the emulated program.
        let preload = format!("LD_PRELOAD={}", clock.display());
        let start_of_line = ["env", &preload, qemu.to_str().unwrap(), "-U", "LD_PRELOAD"];
        program.splice(..1, start_of_line.map(OsString::from));
        let mut gateway = gateway.emulated(program);
        start(&mut gateway);
        publish(&gateway, "21.5");
        gateway.kill();
        // The files' dates come from the real kernel.
        run(command(&format!("find . -exec touch -d @{} {{}} +", FUTURE.as_secs()))
            .current_dir(gateway.data()))
        .success();

        start(&mut gateway);
        publish(&gateway, "21.6");
        let records = consume(&gateway, "-t sensors -o beginning -f %s@%T\\n");
        let (values, times): (Vec<_>, Vec<_>) =
            records.lines().map(|line| line.split_once('@').unwrap()).unzip();
        assert_eq!(values, ["21.5", "21.6"], "{name}");
        for time in &times {
            let time = Duration::from_millis(time.parse().unwrap());
            assert!(time.abs_diff(FUTURE) < Duration::from_secs(3_600), "{name}: {records}");
        }
        assert_eq!(consume(&gateway, &format!("-t sensors -o s@{}", times[1])), "21.6\n");
        wait_for("the clock is trusted", Duration::from_secs(60), || {
            (gateway.status()["clock_trusted"] == true).then_some(())
        });
        assert!(gateway.stop().success());
    }
}
