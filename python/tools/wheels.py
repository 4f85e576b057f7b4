"""Builds the wheel of `danube-tasks`, and `danube-broker` around a binary, for `cargo xtask dist` and `wheel`."""

import argparse
import base64
import hashlib
import re
import stat
import struct
import subprocess
import sys
import tomllib
import zipfile
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
# By the `e_machine` field of the ELF header.
ARCHITECTURES = {62: "x86_64", 183: "aarch64"}
# The start of a Mach-O header: its magic number and the processor type.
MACH_O_ARM64 = b"\xcf\xfa\xed\xfe\x0c\0\0\x01"
MACH_O_HEADER_LEN = 32
LC_BUILD_VERSION = 0x32


def oldest_macos(binary: Path) -> int:
    """Returns the first major version on which the binary always runs. pip ignores tags with a minor version."""
    content, offset = binary.read_bytes(), MACH_O_HEADER_LEN
    (command_count,) = struct.unpack_from("<I", content, 16)
    for _ in range(command_count):
        command, size = struct.unpack_from("<II", content, offset)
        if command == LC_BUILD_VERSION:
            minor_and_patch, major = struct.unpack_from("<HH", content, offset + 12)
            return int(major) + bool(minor_and_patch)
        offset += size
    sys.exit(f"error: {binary} does not state which version of macOS it needs")


def platform_tag(binary: Path) -> str:
    """Returns a tag with the binary's architecture and the glibc or macOS that it needs, so that pip refuses it elsewhere."""
    with binary.open("rb") as file:
        header = file.read(20)
    if header.startswith(MACH_O_ARM64):
        return f"macosx_{oldest_macos(binary)}_0_arm64"
    architecture = ARCHITECTURES.get(int.from_bytes(header[18:], "little"))
    if not header.startswith(b"\x7fELF") or not architecture:
        sys.exit(f"error: {binary} is not a Linux binary for {' or '.join(ARCHITECTURES.values())}, or a macOS binary for arm64")
    symbols = subprocess.check_output(["readelf", "--dyn-syms", "--wide", binary], text=True)
    minors = [int(minor) for minor in re.findall(r"@GLIBC_2\.(\d+)", symbols)]
    return f"manylinux_2_{max(17, *minors)}_{architecture}" if minors else f"linux_{architecture}"


def build_broker_wheel(binary: Path, output: Path) -> None:
    package = tomllib.loads((ROOT / "Cargo.toml").read_text())["workspace"]["package"]
    name, tag = f"danube_broker-{package['version']}", f"py3-none-{platform_tag(binary)}"
    metadata = (
        f"Metadata-Version: 2.1\nName: danube-broker\nVersion: {package['version']}\nLicense: {package['license']}\n"
        "Summary: The `danube` binary: message broker, command line and web console.\n"
    )
    script, record = f"{name}.data/scripts/danube", f"{name}.dist-info/RECORD"
    files = {
        script: binary.read_bytes(),
        f"{name}.dist-info/LICENSE": (ROOT / "LICENSE").read_bytes(),
        f"{name}.dist-info/METADATA": metadata.encode(),
        f"{name}.dist-info/WHEEL": f"Wheel-Version: 1.0\nGenerator: xtask\nRoot-Is-Purelib: false\nTag: {tag}\n".encode(),
    }
    rows = []
    for path, content in files.items():
        digest = base64.urlsafe_b64encode(hashlib.sha256(content).digest()).decode().rstrip("=")
        rows.append(f"{path},sha256={digest},{len(content)}\n")
    files[record] = "".join([*rows, f"{record},,\n"]).encode()
    output.mkdir(parents=True, exist_ok=True)
    with zipfile.ZipFile(output / f"{name}-{tag}.whl", "w") as wheel:
        for path, content in files.items():
            entry = zipfile.ZipInfo(path)
            entry.external_attr = (stat.S_IFREG | (0o755 if path == script else 0o644)) << 16
            wheel.writestr(entry, content, zipfile.ZIP_DEFLATED, compresslevel=3)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=Path, help="the broker, which is packed as it is")
    parser.add_argument("output", type=Path)
    parser.add_argument("--no-client", action="store_true", help="build only danube-broker")
    options = parser.parse_args()
    if not options.binary.is_file():
        sys.exit(f"error: there is no file {options.binary}")
    build_broker_wheel(options.binary, options.output)
    if not options.no_client:
        subprocess.run(
            [sys.executable, "-m", "build", "--wheel", "--no-isolation", "-o", options.output, ROOT / "python"], check=True
        )
    print(*sorted(options.output.glob("*.whl")), sep="\n")


if __name__ == "__main__":
    main()
