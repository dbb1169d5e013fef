#!/usr/bin/env python3
"""Prints the copyright notices and licences of the third-party software in a program, or in the images.

notices.py program CRATE TARGET RUSTC ZIG     RUSTC is the compiler that built it, ZIG the directory of the zig that linked it
notices.py images NETBOOT NODE BASE DEBS      NETBOOT and NODE are from images/*/build.sh, BASE is from images/node/base.sh,
                                              and DEBS is the directory in which debian13.sh keeps its downloads
notices.py container ROOT DEBS                the packages that are unpacked in ROOT; stdin has a line "NAME VERSION" for each
"""

import html
import json
import posixpath
import re
import subprocess
import sys
import tarfile
from collections.abc import Iterator
from dataclasses import dataclass
from email import message_from_string
from email.message import Message
from pathlib import Path
from typing import IO
from urllib.parse import quote

REPO = Path(__file__).resolve().parents[1]
LICENCE_FILE = re.compile(r"(\w+-)?(licen[cs]e|unlicense|copying|copyright|notice)(?!.*\.rs$)", re.IGNORECASE)
COMMON_LICENCES = "usr/share/common-licenses/"


class Incomplete(Exception):
    """A component has no notice, so the result must not be distributed."""


@dataclass
class Component:
    name: str
    sources: list[str]
    texts: dict[str, str]


def render(components: list[Component]) -> Iterator[str]:
    """Lists all components, then their texts. A text that several have in common is printed once."""
    for component in components:
        yield component.name
        yield from (f"    source: {source}" for source in component.sources)
    printed: dict[str, str] = {}
    for component in components:
        if not component.texts:
            raise Incomplete(f"`{component.name}` has no licence file")
        for file, text in component.texts.items():
            title = f"{component.name}: {file}"
            yield f"\n{'=' * 80}\n{title}\n{'=' * 80}"
            yield f"The same text as {printed[text]}" if text in printed else text
            printed.setdefault(text, title)


def program(crate: str, target: str, rustc: str, zig: Path) -> list[Component]:
    runtime = [
        ("musl, the C library", "lib/libc/musl/COPYRIGHT"),
        ("LLVM's libunwind", "lib/libunwind/LICENSE.TXT"),
        ("Zig's runtime libraries", "LICENSE"),
    ]
    linked = [Component(name, ["https://ziglang.org/download/"], read(zig, [zig / file])) for name, file in runtime]
    return [*crates(crate, target), standard_library(rustc), *linked]


def crates(crate: str, target: str) -> Iterator[Component]:
    # Both programs are built in one run of cargo, so each may turn on optional dependencies of the other.
    options = ["--package=muster", "--package=muster-agent", "--edges=normal", "--prefix=none", "--no-dedupe"]
    trees = output("cargo", "tree", "--locked", "--target", target, *options).split("\n\n")
    used = {tuple(line.split()[:2]) for tree in trees if tree.startswith(f"{crate} v") for line in tree.splitlines()}
    if not used:
        raise Incomplete(f"`{crate}` is not one of Muster's programs")
    metadata = json.loads(output("cargo", "metadata", "--locked", "--format-version=1", "--filter-platform", target))
    for package in metadata["packages"]:
        name, version, directory = package["name"], package["version"], Path(package["manifest_path"]).parent
        if package["source"] and (name, f"v{version}") in used:
            files = [path for path in directory.rglob("*") if LICENCE_FILE.match(path.name) and path.is_file()]
            yield Component(f"{name} {version} ({package['license']})", [f"https://crates.io/crates/{name}/{version}"], read(directory, files))


def standard_library(rustc: str) -> Component:
    docs = Path(output(rustc, "--print", "sysroot").strip(), "share/doc")
    rustup = docs / "rust/COPYRIGHT-library.html"
    if rustup.exists():
        lines = html.unescape(re.sub(r"<[^>]*>", "", rustup.read_text())).splitlines()
        texts = {rustup.name: "\n".join(line.strip() for line in lines if line.strip())}
        texts |= read(docs, [docs / f"rust/licenses/{name}.txt" for name in ["Apache-2.0", "BSD-2-Clause", "MIT", "Unicode-3.0"]])
    else:
        texts = read(docs, list(docs.glob("libstd-rust*-dev/copyright")))
    return Component(f"Rust's standard library {output(rustc, '--version').split()[1]}", ["https://github.com/rust-lang/rust"], texts)


def images(netboot: Path, node: Path, base: Path, debs: Path) -> list[Component]:
    """The node image's manifest lists only its base. Its kernel modules and firmware are from the boot image's packages."""
    boot_manifest, node_manifest = (json.loads((directory / "manifest.json").read_text()) for directory in [netboot, node])
    if f"linux-image-{node_manifest['kernel_release']}" not in boot_manifest["packages"]:
        raise Incomplete("the boot image and the node image have different kernels")
    with base.open("rb") as stream:
        tree = Tree(stream)
    controls = [message_from_string(stanza) for stanza in tree.files["var/lib/dpkg/status"].strip().split("\n\n")]
    for name, version in boot_manifest["packages"].items():
        deb = find_deb(debs, name, version)
        if deb is None:
            raise Incomplete(f"`{name} {version}` is not in {debs}; delete {netboot}, so that it is built again")
        controls.append(message_from_string(output("dpkg-deb", "--field", str(deb))))
        with subprocess.Popen(["dpkg-deb", "--fsys-tarfile", deb], stdout=subprocess.PIPE) as unpacking:
            assert unpacking.stdout
            tree.add(unpacking.stdout)
    known = {(control["Package"], control["Version"]): control for control in controls}
    components = []
    for name, version in sorted({*boot_manifest["packages"].items(), *node_manifest["packages"].items()}):
        if (name, version) not in known:
            raise Incomplete(f"`{name} {version}` is in the node image, but not in {base}")
        components.append(Component(f"{name} {version}", debian_sources(known[name, version]), tree.copyright(name)))
    common = {f"/{path}": text for path, text in sorted(tree.files.items()) if path.startswith(COMMON_LICENCES)}
    return [*components, Component("The licences that Debian's copyright files refer to", [], common)]


def container(root: Path, debs: Path, lines: list[str]) -> Iterator[Component]:
    """The container image has /usr/share/common-licenses, to which these texts refer."""
    for name, version in map(str.split, lines):
        deb, directory = find_deb(debs, name, version), root / "usr/share/doc" / name
        if deb is None:
            raise Incomplete(f"`{name} {version}` is not in {debs}")
        control = message_from_string(output("dpkg-deb", "--field", str(deb)))
        yield Component(f"{name} {version}", debian_sources(control), read(directory, list(directory.glob("copyright"))))


def find_deb(debs: Path, name: str, version: str) -> Path | None:
    return next(debs.glob(f"{name}_{version.replace(':', '%3a')}_*.deb"), None)


def debian_sources(control: Message) -> list[str]:
    """A signed kernel's own source package has only signatures: `Built-Using` names the one with the code."""
    fields = [control.get("Source", control["Package"]), control.get("Built-Using", ""), control.get("Static-Built-Using", "")]
    found = re.findall(r"([^\s,()]+)(?:\s+\((?:= *)?([^)]+)\))?", ",".join(fields))
    sources = dict.fromkeys((name, version or control["Version"]) for name, version in found)
    return [f"{name} {version}, https://snapshot.debian.org/package/{quote(name)}/{quote(version)}/" for name, version in sources]


class Tree:
    """The notices and the package database in the tar archives of a Debian system."""

    def __init__(self, stream: IO[bytes]) -> None:
        self.files: dict[str, str] = {}
        self.links: dict[str, str] = {}
        self.add(stream)

    def add(self, stream: IO[bytes]) -> None:
        with tarfile.open(fileobj=stream, mode="r|") as tar:
            for entry in tar:
                path = posixpath.normpath(entry.name)
                if entry.issym():
                    self.links[path] = posixpath.normpath(posixpath.join("/", path, "..", entry.linkname))[1:]
                elif entry.isfile() and (path.endswith(("/copyright", "/dpkg/status")) or path.startswith(COMMON_LICENCES)):
                    file = tar.extractfile(entry)
                    assert file
                    self.files[path] = file.read().decode(errors="replace")

    def copyright(self, package: str) -> dict[str, str]:
        # A package's directory may be a link to that of another package from the same source.
        directory = f"usr/share/doc/{package}"
        text = self.files.get(f"{self.links.get(directory, directory)}/copyright")
        return {"copyright": text} if text else {}


def read(directory: Path, files: list[Path]) -> dict[str, str]:
    return {str(file.relative_to(directory)): file.read_text(errors="replace") for file in sorted(files)}


def output(*command: str) -> str:
    return subprocess.check_output(command, cwd=REPO, text=True)


def main(arguments: list[str]) -> None:
    match arguments:
        case ["program", crate, target, rustc, zig]:
            components = program(crate, target, rustc, Path(zig))
        case ["images", netboot, node, base, debs]:
            components = images(Path(netboot), Path(node), Path(base), Path(debs))
        case ["container", root, debs]:
            components = list(container(Path(root), Path(debs), sys.stdin.readlines()))
        case _:
            sys.exit(__doc__)
    print("\n".join(render(components)))


if __name__ == "__main__":
    try:
        main(sys.argv[1:])
    except (Incomplete, OSError, subprocess.CalledProcessError) as error:
        sys.exit(f"notices: {error}")
