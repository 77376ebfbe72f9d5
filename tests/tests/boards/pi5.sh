# Creates a small stand-in for a Raspberry Pi 5 card in the working directory, as `boards/check` reads it. The profile,
# config.txt and the overlays are the real ones, from the directory $1. The trees have the paths and the values of
# Linux's bcm2712-rpi-5-b.dts and bcm2712-d-rpi-5-b.dts.
# shellcheck shell=bash
set -euo pipefail

tree() {  # CHIP PINS_BYTES AON_BYTES BANK_WIDTH INTERRUPT
  dtc -q -@ -I dts -O dtb <<TREE
/dts-v1/;
/ {
  compatible = "raspberrypi,5-model-b", "brcm,bcm2712";
  soc@107c000000 {
    compatible = "simple-bus";
    pinctrl@7d504100 { compatible = "brcm,$1-pinctrl"; reg = <0x7d504100 $2>; sd: sd-state {}; };
    pinctrl@7d510700 { compatible = "brcm,$1-aon-pinctrl"; reg = <0x7d510700 $3>; };
    gpio@7d517c00 { brcm,gpio-bank-widths = <$4 6>; };
    serial@7d001000 { interrupts = <0 $5 4>; };
    watchdog@7d200000 { compatible = "brcm,bcm2712-pm"; };
    mmc@fff000 { compatible = "brcm,bcm2712-sdhci"; pinctrl-0 = <&sd>; };
    mmc@1100000 { compatible = "brcm,bcm2712-sdhci"; wifi@1 { compatible = "brcm,bcm4329-fmac"; }; };
  };
  dev@0,0 {
    compatible = "pci1de4,1";
    rp1_gpio: pinctrl@400d0000 { #gpio-cells = <2>; };
    ethernet@40100000 { compatible = "raspberrypi,rp1-gem"; };
  };
};
TREE
}

mkdir -p boot/overlays kernel/dtb/broadcom root/usr/lib/{firmware/brcm,weir-gateway/profiles} initramfs
cp "$1/profiles/raspberry-pi-5" root/usr/lib/weir-gateway/profiles/
cp "$1/gateway/config.txt" boot/
for file in "$1"/gateway/overlays/*.dts; do dtc -q -O dtb -o "boot/overlays/$(basename "$file" .dts).dtbo" "$file"; done
tree bcm2712c0 0x30 0x20 17 121 >boot/bcm2712-rpi-5-b.dtb
tree bcm2712d0 0x20 0x1c 15 120 >kernel/dtb/broadcom/bcm2712-d-rpi-5-b.dtb
touch root/usr/lib/firmware/brcm/brcmfmac43455-sdio.{bin,raspberrypi\,5-model-b.txt}

printf '%s\0' simple-bus brcm,bcm2712-pm syscon | gzip >boot/kernel8.img
echo kernel/drivers/watchdog/bcm2835_wdt.ko >kernel/modules.builtin
touch initramfs/{mmc_block,sdhci-brcmstb,pinctrl-bcm2712}.ko
printf 'kernel/%s.ko.xz:\n' mmc_block sdhci-brcmstb pinctrl-bcm2712 rp1_pci macb gpio-fan bcm2711_thermal \
  brcmfmac{,-wcc,-cyw} >kernel/modules.dep
printf 'alias of:N*T*C%s %s\n' brcm,bcm2712c0-pinctrl pinctrl_bcm2712 brcm,bcm2712d0-pinctrl pinctrl_bcm2712 \
  brcm,bcm2712-sdhci sdhci_brcmstb raspberrypi,rp1-gem macb gpio-fan gpio_fan brcm,bcm2711-thermal bcm2711_thermal \
  >kernel/modules.alias
echo 'alias pci:v00001DE4d00000001sv*sd*bc*sc*i* rp1_pci' >>kernel/modules.alias
