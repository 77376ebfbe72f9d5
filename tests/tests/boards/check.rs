//! `boards/check`, with one fault at a time on a small stand-in for a card. `board_image` runs it
//! on Debian's files, as every build of an image does.

use super::files;
use std::fs;
use std::process::Command;
use weir_tests::tools::{self, Output};
use weir_tests::{folder, root};

/// Makes the stand-in, changes it with shell commands, and checks it.
fn check(change: &str, options: &str) -> Output {
    let script = format!(
        "source \"$0\"; {change}\n\
         (cd initramfs && ls | cpio --create --quiet --format=newc | gzip) >boot/initrd.img\n\
         \"$1/check\" boot root kernel {options}"
    );
    let (folder, mut bash) = (folder("board-check"), Command::new("bash"));
    bash.args(["-c", &script]).arg(root().join("tests/tests/boards/pi5.sh"));
    let output = tools::run(bash.arg(root().join("boards")).current_dir(&folder));
    fs::remove_dir_all(folder).unwrap();
    output
}

#[test]
fn both_chips_of_a_raspberry_pi_5_get_their_tree_a_sensor_and_a_fan() {
    let output = check("", "");
    assert_eq!(output.stderr, "checked the device trees, drivers and firmware of 2 boards\n");
    assert_eq!(output.code, Some(0));
}

#[test]
fn a_board_that_would_not_boot_or_connect_fails_the_check() {
    let d0 = "kernel/dtb/broadcom/bcm2712-d-rpi-5-b.dtb";
    let serial = "/soc@107c000000/serial@7d001000";
    for (change, fault) in [
        ("rm boot/overlays/bcm2712d0.dtbo", "D0 chip: the loader asks for overlays/bcm2712d0.dtbo"),
        (&format!("fdtput -r boot/*.dtb {serial}"), "D0 chip: bcm2712d0 does not apply"),
        (&format!("fdtput {d0} {serial} interrupts 0 9 4"), "interrupts differs from Linux's"),
        ("fdtput -t s boot/*.dtb / compatible other", "its profile does not list other"),
        ("sed -i s/pi5]/pi4]/ boot/config.txt", "its device tree has no fan"),
        ("rm initramfs/pinctrl*", "initramfs lacks a driver for brcm,bcm2712d0-pinctrl"),
        ("sed -i /rp1/d kernel/modules.dep", "a driver for pci1de4,1, which its ethernet needs"),
        ("sed -i /cyw/d kernel/modules.dep", "lacks brcmfmac_cyw, which its radio needs"),
        ("rm root/usr/lib/firmware/brcm/*.txt", "its radio lacks brcmfmac43455-sdio.txt"),
    ] {
        let output = check(change, "");
        assert!(output.code == Some(1) && output.stderr.contains(fault), "{change}: {output:?}");
    }
    let other = check("rm boot/overlays/bcm2712d0.dtbo", "--only raspberry-pi-4");
    assert!(other.code == Some(0) && other.stderr.contains("D0 chip: "), "{other:?}");
}

#[test]
fn the_manual_lists_every_board_that_is_checked() {
    let manual = fs::read_to_string(root().join("boards/README.md")).unwrap();
    let profiles = files(&root().join("boards/profiles"));
    let profiles: String = profiles.iter().map(|it| fs::read_to_string(it).unwrap()).collect();
    let models: Vec<_> = profiles.lines().filter_map(|line| line.split_once(" | ")).collect();
    assert!(models.len() > 10, "{models:?}");
    for (name, _) in models {
        assert!(manual.contains(&format!("\n| {} |", name.trim())), "{name} is not in the table");
    }
}
