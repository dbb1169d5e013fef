"""Runs scripts/test.sh on a small crate, with the real cargo and its test harness."""

import os
import shutil
from pathlib import Path

from checkout import REPO, Checkout

TESTS = """
#[test] fn plain() {}
#[test] #[should_panic] #[ignore = "needs sh"] fn with_a_shell() { panic!() }
#[test] #[ignore = "needs namespaces, sh"] fn isolated() { panic!() }
#[test] #[ignore = "needs no-such-program"] fn exotic() { panic!() }
#[test] #[ignore = "slow; needs sh"] fn long() { panic!() }
#[test] #[ignore = "soak: takes hours"] fn longer() { panic!() }
"""
WITH_CLUSTER = '#[test] fn plain() {} #[test] #[ignore = "needs kubernetes"] fn pods() { panic!() }'


class Tiers(Checkout):
    def run_quick(self, source, host='[ "$1" = require ] || echo "no $2 here"', tiers="quick demo", **variables):
        shutil.copy(REPO / "rust-toolchain.toml", self.root)
        self.write("Cargo.toml", '[package]\nname = "small"\nedition = "2024"\n')
        self.write("src/lib.rs", source)
        self.program("bin/sync", "")
        self.program("scripts/host.sh", host)
        rustup = os.environ.get("RUSTUP_HOME", str(Path.home() / ".rustup"))
        return self.shell(f"cargo generate-lockfile --offline && scripts/test.sh {tiers}", RUSTUP_HOME=rustup, **variables)

    def test_what_cannot_run_is_named_and_fails_only_in_ci(self):
        for ci, code in [("", 0), ("true", 1)]:
            done = self.run_quick(TESTS, CI=ci)
            self.assertEqual(done.returncode, code, done.stderr)
            self.assertIn("tests: 2 passed, 0 failed, 3 skipped", done.stdout)
            self.assertRegex(done.stdout, r"\d+ +\d+  quick: small")
            for line in ["(isolated): no namespaces here", "(exotic): `no-such-program` is not installed", "demo: no machines here"]:
                self.assertIn(line, done.stdout)

    def test_a_failed_image_leaves_out_only_the_cluster_and_fails_only_in_ci(self):
        self.program("scripts/setup.sh", "")
        self.program("scripts/kubectl.sh", "")
        self.program("scripts/machine-parts.sh", "echo no mirror; exit 1")
        for ci, code in [("", 0), ("true", 1)]:
            done = self.run_quick(WITH_CLUSTER, host="", tiers="quick cluster", CI=ci)
            self.assertEqual(done.returncode, code, done.stderr)
            self.assertIn("no mirror", done.stderr)
            self.assertIn("tests: 1 passed, 0 failed, 1 skipped", done.stdout)
            self.assertIn("(pods): an image or a package could not be prepared", done.stdout)

    def test_a_cluster_that_fails_beside_the_quick_tests_fails_the_run(self):
        for script in ["setup", "kubectl", "machine-parts"]:
            self.program(f"scripts/{script}.sh", "")
        for part in ["MUSTER_NODE_IMAGE", "MUSTER_MACHINE", "MUSTER_KUBERNETES", "K3S_STANDIN_ETCD"]:
            self.write(f"target/machine-parts/{part}", "any")
        done = self.run_quick(WITH_CLUSTER, host="", tiers="quick cluster")
        self.assertEqual(done.returncode, 1)
        self.assertRegex(done.stderr, r"tests failed in: small\n.*`cluster` failed")

    def test_a_failed_test_fails_the_run(self):
        done = self.run_quick('#[test] #[ignore = "needs sh"] fn broken() { panic!() }')
        self.assertEqual(done.returncode, 1)
        self.assertIn("tests failed in: small", done.stderr)

    def test_a_test_that_no_tier_would_run_is_an_error(self):
        for attribute in ["ignore", 'ignore = "flaky"']:
            done = self.run_quick(f"#[test] #[{attribute}] fn forgotten() {{}}")
            self.assertEqual(done.returncode, 1)
            self.assertIn("forgotten: unknown reason", done.stderr)
