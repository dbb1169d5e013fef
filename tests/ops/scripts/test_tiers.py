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


class Tiers(Checkout):
    def run_quick(self, source, **variables):
        shutil.copy(REPO / "rust-toolchain.toml", self.root)
        self.write("Cargo.toml", '[package]\nname = "small"\nedition = "2024"\n')
        self.write("src/lib.rs", source)
        self.program("bin/sync", "")
        self.program("scripts/host.sh", '[ "$1" = require ] || echo "no $2 here"')
        rustup = os.environ.get("RUSTUP_HOME", str(Path.home() / ".rustup"))
        return self.shell("cargo generate-lockfile --offline && scripts/test.sh quick demo", RUSTUP_HOME=rustup, **variables)

    def test_what_cannot_run_is_named_and_fails_only_in_ci(self):
        for ci, code in [("", 0), ("true", 1)]:
            done = self.run_quick(TESTS, CI=ci)
            self.assertEqual(done.returncode, code, done.stderr)
            self.assertIn("tests: 2 passed, 0 failed, 3 skipped", done.stdout)
            self.assertRegex(done.stdout, r"\d+ +\d+  quick: small")
            for line in ["(isolated): no namespaces here", "(exotic): `no-such-program` is not installed", "demo: no machines here"]:
                self.assertIn(line, done.stdout)

    def test_a_failed_test_fails_the_run(self):
        done = self.run_quick('#[test] #[ignore = "needs sh"] fn broken() { panic!() }')
        self.assertEqual(done.returncode, 1)
        self.assertIn("tests failed in: small", done.stderr)

    def test_a_test_that_no_tier_would_run_is_an_error(self):
        for attribute in ["ignore", 'ignore = "flaky"']:
            done = self.run_quick(f"#[test] #[{attribute}] fn forgotten() {{}}")
            self.assertEqual(done.returncode, 1)
            self.assertIn("forgotten: unknown reason", done.stderr)
