#!/usr/bin/env bash
# Puts faults into a copy of the provisioner's controller of the cluster. The simulation must detect each.
# shellcheck source=scripts/lib.sh
. "$(dirname "$0")/../../scripts/lib.sh"
cd "$repo"

copy=$repo/target/controller-faults
rm -rf "$copy"
mkdir -p "$copy"
git ls-files -z | tar --null --files-from=- --create | tar --extract --directory="$copy"
# One build has all faults, and the environment chooses one.
faults=$(
    python3 - "$copy/provisioner/src/cluster" <<'END'
import pathlib
import sys

# Name, file, the right code, and the code with the fault.
FAULTS = [
    ("the-record-is-not-saved", "controller/mod.rs",
     "(self.next.record != before.record)", "(!FAULT && self.next.record != before.record)"),
    ("a-number-is-not-saved", "controller/events.rs",
     "self.to_save.newest = numbers.newest;", "if !FAULT { self.to_save.newest = numbers.newest; }"),
    ("new-versions-are-not-saved", "controller/events.rs",
     "self.to_save.versions.extend(switched);", "if !FAULT { self.to_save.versions.extend(switched); }"),
    ("a-server-is-replaced-while-another-one-changes", "controller/requests.rs",
     "(Some(kind), _) => self.may_begin(", "(Some(_), _) if FAULT => {}\n            (Some(kind), _) => self.may_begin("),
    ("a-worker-is-installed-before-it-has-left", "phases.rs",
     "Self::Stop | Self::Member => Some(Self::Node)", "Self::Stop | Self::Member => (!FAULT).then_some(Self::Node)"),
    ("a-rollout-goes-on-after-a-node-went-back", "change/system.rs",
     "next.to.is_rollback() && next.node", "(FAULT || next.to.is_rollback()) && next.node"),
    # These are for the test whose name begins the fault's.
    ("no_pair.a-power-cut-is-forgotten", "controller/requests.rs",
     "Request::CutPower(node) => {\n", "Request::CutPower(_) if FAULT => {}\n            Request::CutPower(node) => {\n"),
    ("no_pair.a-restart-forgets-the-stops", "controller/mod.rs",
     "Self { record, commands,", "Self { record: if FAULT { Record { stops: [].into(), ..record } } else { record }, commands,"),
    ("no_pair.half-of-the-voters-are-enough", "disruption/mod.rs",
     "voters / 2 + 1", "if FAULT { voters.div_ceil(2) } else { voters / 2 + 1 }"),
    ("no_pair.a-trial-is-no-permit", "disruption/holders.rs",
     "if is_stopping || !trial.has_failed {", "if !FAULT && (is_stopping || !trial.has_failed) {"),
    ("no_cancel.an-order-stays", "../core/ending.rs", "if continued.is_none() {", "if !FAULT && continued.is_none() {"),
    ("no_cancel.the-new-key-stays", "../core/ending.rs", "if keys::readmit(", "if !FAULT && keys::readmit("),
    ("no_cancel.an-upgrade-starts-again", "controller/ending.rs",
     "self.pause(&[Disruption::Upgrade]);", "if !FAULT { self.pause(&[Disruption::Upgrade]); }"),
]
cluster = pathlib.Path(sys.argv[1])
for name, file, right, wrong in FAULTS:
    text = (cluster / file).read_text()
    if text.count(right) != 1:
        sys.exit(f"{file} does not have this once: {right}\nhint: correct `{name}` in tests/k3s-model/mutants.sh")
    (cluster / file).write_text(text.replace(right, wrong.replace("FAULT", f'crate::cluster::has_fault("{name}")')))
    print(name)
with (cluster / "mod.rs").open("a") as module:
    module.write("""
pub(crate) fn has_fault(name: &str) -> bool {
    static CHOSEN: std::sync::LazyLock<Option<String>> = std::sync::LazyLock::new(|| std::env::var("MUSTER_FAULT").ok());
    CHOSEN.as_deref() == Some(name)
}
""")
END
)
# Its own directory: cargo would take the copy for the same crates.
export CARGO_TARGET_DIR=${CARGO_TARGET_DIR:-$repo/target/controller-faults-build} RUST_BACKTRACE=0
simulate() { (cd "$copy" && cargo test --locked --quiet --package k3s-model --test membership "$@" -- --include-ignored); }
simulate --no-run
for fault in $faults; do
    started=$SECONDS
    filter=no_history_breaks
    if [[ $fault == *.* ]]; then filter=${fault%.*}; fi
    if found=$(MUSTER_FAULT=$fault simulate "$filter" 2>&1); then die "no simulation run detects the bug \`$fault\`"; fi
    found=$(grep -m 1 -A 1 'panicked at' <<<"$found" | tail -n 1) || die "the simulation did not run with \`$fault\`"
    say "$fault, after $((SECONDS - started)) s: ${found:0:150}"
done
