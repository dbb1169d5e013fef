#!/usr/bin/env python3
"""Runs the Rust tests of one tier that this host can run, and records the others. scripts/test.sh calls it.

A test states what it needs as the reason of its `#[ignore]`: "needs A, B", "slow", "slow; needs A, B" or "soak: ...".
CONTRIBUTING.md lists the needs.
"""

import argparse
import json
import re
import shutil
import subprocess
import sys
import tempfile
import time
from collections import Counter, defaultdict
from dataclasses import dataclass
from pathlib import Path
from xml.etree import ElementTree

# test.sh provides these or says why it cannot. Any other need is the name of a program.
FACILITIES = {"root", "namespaces", "loop", "etcd", "kubectl", "containerd", "machines", "kubernetes"}
IMPLIED_PROGRAMS = {"namespaces": "ip", "loop": "ip"}
REASON = re.compile(r"slow|(?:slow; )?needs (?P<needs>[\w.+-]+(?:, [\w.+-]+)*)")
# Most tests wait for sockets and timers, so there are more threads than processors.
THREADS = 8
BINARY_TIMEOUT = ["timeout", "--foreground", "--verbose", "--signal=KILL"]
# Its slow tests are a tier of their own. They share one process, and so their simulated clusters.
SIMULATION = "k3s-model::membership"
PROGRESS_SECONDS = 20
NEXTEST_REPORT = Path("target/nextest/default/junit.xml")
PANIC_LINES = 8
CPU_TIME = str(Path(__file__).resolve().with_name("cpu-time.sh"))


@dataclass(frozen=True)
class Binary:
    # As nextest names it: `muster` or `muster::all`.
    id: str
    path: str
    directory: Path


@dataclass(frozen=True)
class Test:
    binary: Binary
    name: str
    tier: str
    needs: list[str]


def classify(reason: str | None) -> tuple[str, list[str]]:
    """Returns the tier and the needs. Any other reason is an error, because no tier would ever run that test."""
    if reason is None:
        return "quick", []
    if reason.startswith("soak"):
        return "soak", []
    match = REASON.fullmatch(reason)
    if not match:
        raise ValueError(f'unknown reason "{reason}"\nhint: write "needs A, B", "slow", "slow; needs A, B" or "soak: ..."')
    needs = match["needs"].split(", ") if match["needs"] else []
    if reason.startswith("slow"):
        return "slow", needs
    return "cluster" if {"machines", "kubernetes"} & set(needs) else "quick", needs


def find_obstacle(needs: list[str], unmet: dict[str, str]) -> str | None:
    for need in needs:
        if need in unmet:
            return unmet[need]
    for need in needs:
        program = IMPLIED_PROGRAMS.get(need) if need in FACILITIES else need
        if program and not shutil.which(program):
            return f"`{program}` is not installed"
    return None


def read_binaries(messages: Path) -> list[Binary]:
    binaries = []
    for message in map(json.loads, messages.read_text().splitlines()):
        if message.get("executable") and message["profile"]["test"]:
            # `path+file:///muster/agent#muster-agent@0.2.0`, without the name if it is the directory's.
            directory, target = Path(message["manifest_path"]).parent, message["target"]
            package = message["package_id"].rpartition("#")[2].rpartition("@")[0] or directory.name
            kind = target["kind"][0]
            suffix = {"lib": "", "test": f"::{target['name']}"}.get(kind, f"::{kind}/{target['name']}")
            binaries.append(Binary(package + suffix, message["executable"], directory))
    return sorted(binaries, key=lambda binary: binary.id)


def list_tests(binary: Binary) -> list[Test]:
    def find(pattern: str, *arguments: str) -> list:
        return re.findall(pattern, subprocess.check_output([binary.path, *arguments], text=True), re.MULTILINE)

    ignored = find(r"^(\S+): test$", "--list", "--ignored")
    # The harness prints a reason only when it is asked to run that test.
    printed = dict(find(r"^test (\S+) .*?\.\.\. ignored, (.*)$", "--color=never", "--exact", *ignored)) if ignored else {}
    reasons = {name: printed.get(name, "") for name in ignored}
    tests = []
    for name in find(r"^(\S+): test$", "--list"):
        try:
            tier, needs = classify(reasons.get(name))
            tests.append(Test(binary, name, "simulation" if (binary.id, tier) == (SIMULATION, "slow") else tier, needs))
        except ValueError as error:
            sys.exit(f"{binary.id} {name}: {error}")
    return tests


def wait_with_progress(process: subprocess.Popen[bytes], name: str) -> bool:
    waited = 0
    while True:
        try:
            return process.wait(PROGRESS_SECONDS) == 0
        except subprocess.TimeoutExpired:
            waited += PROGRESS_SECONDS
            print(f"{waited:5} s  ... {name} is running", flush=True)


def run_with_harness(selected: dict[Binary, list[str]], tier: str) -> bool:
    """Runs one test program after another. Quick tests show their output only if they fail."""
    is_verbose = tier == "cluster"
    failed = []
    options = ["--test-threads=1", "--nocapture"] if is_verbose else [f"--test-threads={THREADS}"]
    # The simulation gets only the processor time that other tests leave.
    timeout = [*BINARY_TIMEOUT, "90m" if tier == "simulation" else "20m"]
    for binary, names in selected.items():
        command = [CPU_TIME, tier, binary.id, *timeout, binary.path, "--quiet", "--include-ignored", *options, "--exact", *names]
        started = time.monotonic()
        with tempfile.TemporaryFile("w+", errors="replace") as log:
            output = None if is_verbose else log
            process = subprocess.Popen(command, cwd=binary.directory, stdin=subprocess.DEVNULL, stdout=output, stderr=output)
            if wait_with_progress(process, binary.id):
                print(f"{time.monotonic() - started:5.0f} s  {binary.id}: {len(names)} passed", flush=True)
            else:
                log.seek(0)
                print(log.read(), flush=True)
                failed.append(binary.id)
    if failed:
        print(f"tests failed in: {', '.join(failed)}", file=sys.stderr)
    return not failed


def run_with_nextest(selected: dict[Binary, list[str]]) -> bool:
    """nextest gives each test a process, and limits how many clusters run at once: see .config/nextest.toml."""
    filters = [f"--filterset=binary_id(={binary.id}) & test(={name})" for binary, names in selected.items() for name in names]
    NEXTEST_REPORT.unlink(missing_ok=True)
    runner = f"--config=target.'cfg(unix)'.runner={json.dumps([CPU_TIME, 'slow', '--nextest'])}"
    if not filters or subprocess.call(["cargo", "nextest", "run", "--workspace", "--locked", "--run-ignored=only", runner, *filters]) == 0:
        return True
    if NEXTEST_REPORT.exists():
        print(summarise_failures(NEXTEST_REPORT.read_text()), file=sys.stderr)
    return False


def summarise_failures(report: str) -> str:
    """Repeats each first panic for the end of the log. A scenario prints it among thousands of lines."""
    lines = []
    for case in ElementTree.fromstring(report).iterfind(".//testcase[failure]"):
        panic = case.findtext("system-err", "").partition("panicked at ")[2]
        lines += [f"{case.get('name')} failed:", *(f"    {line[:300]}" for line in panic.splitlines()[:PANIC_LINES])]
    return "\n".join(lines)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("tier", choices=["quick", "cluster", "slow", "simulation"])
    parser.add_argument("--binaries", type=Path, required=True, help="the JSON messages of `cargo test --no-run`")
    parser.add_argument("--results", type=Path, required=True, help="a file to which `passed N` and `left-out N WHY` are added")
    parser.add_argument("--unmet", nargs=2, action="append", default=[], metavar=("NEED", "WHY"))
    arguments = parser.parse_args()

    selected: dict[Binary, list[str]] = defaultdict(list)
    left_out: dict[str, Counter[str]] = defaultdict(Counter)
    for binary in read_binaries(arguments.binaries):
        for test in list_tests(binary):
            if test.tier != arguments.tier:
                continue
            if obstacle := find_obstacle(test.needs, dict(arguments.unmet)):
                left_out[obstacle][test.name.partition("::")[0]] += 1
            else:
                selected[binary].append(test.name)
    if not selected and not left_out:
        sys.exit(f"the tier {arguments.tier} has no tests")

    if arguments.tier == "slow":
        passed = run_with_nextest(selected)
    else:
        passed = run_with_harness(selected, arguments.tier)
    if not passed:
        sys.exit(1)
    with arguments.results.open("a") as results:
        print("passed", sum(map(len, selected.values())), file=results)
        for obstacle, modules in left_out.items():
            print("left-out", sum(modules.values()), f"of tier {arguments.tier} ({', '.join(sorted(modules))}): {obstacle}", file=results)


if __name__ == "__main__":
    try:
        main()
    except KeyboardInterrupt:
        sys.exit(130)
