"""Tests the script that the GitHub workflow runs, with real git repositories, and runs the linters."""

import hashlib
import json
import os
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path

REPO = Path(__file__).resolve().parents[3]
sys.path.append(str(REPO / "images/sandbox"))
import pipeline

IMAGE = "ghcr.io/acme/muster/sandbox-base"


def index(*platforms):
    """An index as a registry has it, with an attestation like those that buildx may add."""
    manifests = [{"digest": f"sha256:{name}", "platform": {"os": "linux", "architecture": name}} for name in platforms]
    attestation = {"digest": "sha256:0", "platform": {"os": "unknown", "architecture": "unknown"}}
    return json.dumps({"manifests": [*manifests, attestation]}).encode()


class Pipeline(unittest.TestCase):
    def setUp(self):
        folder = tempfile.TemporaryDirectory(prefix="muster-pipeline-")
        self.addCleanup(folder.cleanup)
        self.folder = Path(folder.name)
        self.env = dict(
            os.environ, GITHUB_REPOSITORY="Acme/Muster", GIT_CONFIG_GLOBAL="/dev/null",
            **{f"GIT_{who}_{what}": "test@example.com" for who in ("AUTHOR", "COMMITTER") for what in ("NAME", "EMAIL")},
        )
        self.git("init", "--quiet", "--bare", "--initial-branch=main", "origin")
        self.git("clone", "--quiet", "origin", "developer")
        self.change("images/sandbox/lock.json", "{}\n")
        self.change("images/sandbox/base/Dockerfile", "FROM scratch\n")
        self.git("clone", "--quiet", "origin", "runner")

    def git(self, *arguments, clone="."):
        done = subprocess.run(
            ["git", *arguments], cwd=self.folder / clone, env=self.env, check=True, stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL, text=True,
        )
        return done.stdout.strip()

    def change(self, path, text):
        """A developer pushes."""
        file = self.folder / "developer" / path
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(text)
        self.git("add", path, clone="developer")
        self.git("commit", "--quiet", "--message", path, clone="developer")
        self.git("push", "--quiet", "origin", "HEAD:main", clone="developer")

    def run_pipeline(self, *arguments, stdin=b""):
        done = subprocess.run(
            [REPO / "images/sandbox/pipeline.py", *arguments], cwd=self.folder / "runner", env=self.env, input=stdin,
            stdout=subprocess.PIPE, stderr=subprocess.PIPE,
        )
        return done.returncode, (done.stdout or done.stderr).decode()

    def plan(self):
        self.git("pull", "--quiet", "origin", "main", clone="runner")
        code, output = self.run_pipeline("plan")
        self.assertEqual(code, 0, output)
        return {image["name"]: image for image in json.loads(output)}

    def lock(self, image, *platforms):
        return self.run_pipeline("lock", image["name"], image["image"], image["source"], "main", stdin=index(*platforms))

    def locked(self):
        return json.loads(self.git("show", "main:images/sandbox/lock.json", clone="origin"))

    def test_an_image_is_built_until_it_is_locked_and_again_after_a_change(self):
        base = self.plan()["base"]
        self.assertEqual((base["folder"], base["image"]), ("images/sandbox/base", IMAGE))
        self.assertEqual(self.lock(base, "amd64", "arm64"), (0, ""))
        digest = "sha256:" + hashlib.sha256(index("amd64", "arm64")).hexdigest()
        platforms = {"linux/amd64": "sha256:amd64", "linux/arm64": "sha256:arm64"}
        entry = {"image": IMAGE, "digest": digest, "platforms": platforms, "source": base["source"]}
        self.assertEqual(self.locked(), {"base": entry})
        self.assertEqual(self.plan(), {})

        commit = self.git("rev-parse", "main", clone="origin")
        self.assertEqual(self.lock(base, "amd64", "arm64"), (0, ""))
        self.assertEqual(self.git("rev-parse", "main", clone="origin"), commit, "nothing new, no commit")

        self.git("pull", "--quiet", "origin", "main", clone="developer")
        self.change("images/sandbox/base/Dockerfile", "FROM scratch\nUSER 1\n")
        self.change("sandbox/images/gpu/Dockerfile", "FROM scratch\n")
        self.assertEqual(set(self.plan()), {"base", "gpu"})

    def test_an_image_without_one_architecture_is_refused(self):
        for built, missing in (("amd64", "linux/arm64"), ("arm64", "linux/amd64")):
            code, output = self.lock(self.plan()["base"], built)
            self.assertEqual((code, output), (1, f"pipeline: {IMAGE} was not built for {missing}\n"))
        self.assertEqual(self.locked(), {})

    def test_a_push_in_between_is_kept(self):
        base = self.plan()["base"]
        # Someone pushes after our fetch and before our push, once.
        hook = self.folder / "runner/.git/hooks/pre-push"
        hook.write_text(f'rm "$0"; cd {self.folder}/developer && git commit -q --allow-empty -m other && git push -q origin HEAD:main\n')
        hook.chmod(0o755)
        self.assertEqual(self.lock(base, "amd64", "arm64")[0], 0)
        self.assertFalse(hook.exists())
        self.assertEqual(set(self.locked()), {"base"})
        self.assertIn("other", self.git("log", "--format=%s", "main", clone="origin").splitlines())

    def test_a_run_that_is_late_does_not_bring_back_an_old_image(self):
        old = self.plan()["base"]
        self.change("images/sandbox/base/Dockerfile", "FROM scratch\nUSER 1\n")
        self.assertEqual(self.lock(old, "amd64", "arm64")[0], 0)
        self.assertEqual(self.locked(), {})

    def test_names_that_no_registry_accepts_or_that_clash_are_refused(self):
        for folders in ([("1", "images/sandbox/Base")], [("1", "images/sandbox/a"), ("2", "sandbox/images/a")]):
            with self.assertRaises(pipeline.Refused):
                pipeline.plan(folders, {}, "ghcr.io/acme")


class Files(unittest.TestCase):
    def check(self, *command):
        done = subprocess.run(command, cwd=REPO, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
        self.assertEqual(done.returncode, 0, done.stdout)

    def test_the_workflows_are_clean(self):
        self.check("actionlint", *(REPO / ".github/workflows").glob("*.yml"))

    def test_the_dockerfiles_are_clean(self):
        self.check("hadolint", *(REPO / "images/sandbox").glob("*/Dockerfile"))
