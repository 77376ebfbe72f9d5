"""Checks the SBOMs and Imager's manifest in the directory of a release: files.py DIRECTORY."""

import hashlib
import json
import lzma
import sys
from pathlib import Path
from typing import BinaryIO

from cyclonedx.schema import SchemaVersion
from cyclonedx.spdx import is_expression
from cyclonedx.validation.json import JsonStrictValidator
from packageurl import PackageURL

# The library contains the official schema.
SCHEMA = JsonStrictValidator(SchemaVersion.V1_6)


def sha256(content: BinaryIO) -> str:
    return hashlib.file_digest(content, "sha256").hexdigest()


def check_sbom(file: Path) -> None:
    text = Path(f"{file}.cdx.json").read_text()
    error = SCHEMA.validate_str(text)
    assert error is None, error
    bom = json.loads(text)
    assert SCHEMA.validate_str(json.dumps(bom | {"components": [{"name": "untyped"}]})) is not None
    assert bom["metadata"]["component"]["hashes"][0]["content"] == sha256(file.open("rb"))
    parts = bom["components"]
    assert {ref for node in bom["dependencies"] for ref in node["dependsOn"]} == {part["bom-ref"] for part in parts}
    for licence in {it["expression"] for part in parts for it in part.get("licenses", [])}:
        assert is_expression(licence), licence
    urls = [PackageURL.from_string(part["purl"]) for part in parts if "purl" in part]
    names = {f"{url.type}/{url.name}" for url in urls}
    linked = {"cargo/rustls", "cargo/untrusted", "generic/weir-log", "generic/zstd", "generic/boringssl", "npm/uplot"}
    assert linked <= names, linked - names
    # These serve a test, an example, a macro, a build script and another platform.
    assert not names & {f"cargo/{name}" for name in ["stateright", "clap_mangen", "syn", "cc", "windows-sys"]}
    debian = [url for url in urls if url.type == "deb"]
    sources = {url.qualifiers["upstream"].split("@")[0] for url in debian}
    assert ("glibc" in sources) == (file.suffix != ".deb"), sources
    for source in ["linux", "busybox"]:
        assert (source in sources) == (file.suffix == ".xz"), source
    assert ("raspi-firmware" in sources) == (file.suffix in [".xz", ".system"]), sources
    if file.suffix == ".xz":
        listed = file.with_suffix("").with_suffix(".packages").read_text().splitlines()
        assert {f"{url.name} {url.version}" for url in debian} == set(listed)


def check_manifest(image: Path) -> None:
    manifest = json.loads(image.with_name("weir.rpi-imager-manifest").read_text())
    (system,) = manifest["os_list"]
    assert system["url"] == image.resolve().as_uri()
    assert system["image_download_size"] == image.stat().st_size
    with lzma.open(image) as card:
        assert (system["extract_sha256"], system["extract_size"]) == (sha256(card), card.tell())
    assert system["init_format"] == "cloudinit"
    assert all(system[field] for field in ["name", "description", "icon", "release_date"])
    tags = {tag for device in manifest["imager"]["devices"] for tag in device["tags"]}
    assert sorted(tags) == system["devices"] == ["pi3-64bit", "pi4-64bit", "pi5-64bit"]


directory = Path(sys.argv[1])
files = [file for file in directory.iterdir() if file.name.endswith((".deb", ".docker.tar", ".system", ".img.xz"))]
assert files, f"{directory} has no release"
for file in files:
    check_sbom(file)
for image in directory.glob("*.img.xz"):
    check_manifest(image)
