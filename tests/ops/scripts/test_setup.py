"""What the scripts do to a host. The real apt plans, with its own small package lists; nothing is installed."""

from checkout import Checkout


def package(name, more="", version="1"):
    return f"Package: {name}\nVersion: {version}\nArchitecture: all\nMaintainer: x\nDescription: x\n{more}\n"


def available(name, more="", version="1"):
    return package(name, f"Filename: {name}.deb\nSize: 1\n{more}", version)


def installed(name):
    return package(name, "Status: install ok installed\n")


class Apt(Checkout):
    def setUp(self):
        super().setUp()
        self.write("apt.conf", f'Dir "{self.root}/";\nDir::State::status "{self.root}/dpkg/status";\n')
        self.write("dpkg/status", installed("rustup") + installed("perl"))
        self.write("var/cache/apt/archives/partial/.keep", "")
        self.sources = ""
        self.program("bin/apt-get", 'case "$*" in *update) ;; *--yes*) echo "$*" >>installs ;; *) exec /usr/bin/apt-get "$@" ;; esac')
        self.program("bin/dpkg-query", 'exec /usr/bin/dpkg-query --admindir=dpkg "$@"')

    def add_source(self, host, origin, packages=""):
        self.sources += f"deb [trusted=yes] http://{host}/debian ./\n"
        self.write("etc/apt/sources.list", self.sources)
        self.write(f"var/lib/apt/lists/{host}_debian_._Release", f"Origin: {origin}\n")
        self.write(f"var/lib/apt/lists/{host}_debian_._Packages", packages or available("hello"))

    def shell(self, line, **variables):
        return super().shell(line, APT_CONFIG=f"{self.root}/apt.conf", **variables)

    def test_only_a_source_of_debian_is_taken_for_its_mirror(self):
        ask = ". scripts/lib.sh && debian_mirror debian"
        self.add_source("docker.invalid", "Docker")
        self.assertEqual(self.shell(ask).stdout, "http://deb.debian.org/debian\n")
        self.add_source("mirror.invalid", "Debian")
        self.assertEqual(self.shell(ask).stdout, "http://mirror.invalid/debian\n")
        self.assertEqual(self.shell(ask, MUSTER_DEBIAN_MIRROR="http://own.invalid").stdout, "http://own.invalid\n")

    def test_dependencies_and_upgrades_are_named(self):
        lintian = available("lintian", "Depends: diffstat, perl (>= 2)\n")
        self.add_source("mirror.invalid", "Debian", lintian + available("diffstat") + available("perl", version="2"))
        self.assertIn("packages: diffstat lintian; they need newer versions of: perl\n", self.shell("scripts/setup.sh lintian").stderr)
        self.assertRegex((self.root / "installs").read_text(), r"--no-remove install lintian\n\Z")

    def test_debians_rust_never_replaces_rustup(self):
        rust = available("rustc-web", "Conflicts: rustup\n") + available("cargo-web") + available("rust-web-src")
        self.add_source("mirror.invalid", "Debian", rust)
        with (self.root / "scripts/lib.sh").open("a") as library:
            library.write("has_library_source() { false; }\n")
        self.program("bin/rustup", "exit 0")
        self.assertEqual(self.shell("scripts/setup.sh x86_64-unknown-linux-musl").returncode, 0)
        self.program("bin/rustup", "exit 1")
        done = self.shell("scripts/setup.sh x86_64-unknown-linux-musl")
        self.assertEqual(done.returncode, 1)
        self.assertIn("would remove rustup", done.stderr)
        self.assertFalse((self.root / "installs").exists())


class Cache(Checkout):
    def test_it_is_deleted_unless_it_had_other_files(self):
        letter = self.write("home/letter", "mine")
        for directory, code in [("new", 0), ("home", 1)]:
            done = self.shell(". scripts/lib.sh && lock any && scripts/clean-cache.sh", MUSTER_CACHE=str(self.root / directory))
            self.assertEqual(done.returncode, code, done.stderr)
        self.assertFalse((self.root / "new").exists())
        self.assertTrue(letter.exists())


class Sudo(Checkout):
    def test_the_user_compiles_and_owns_the_results_even_after_a_failure(self):
        self.program("bin/getent", f'echo "name:x:$2:$2::{self.root}/home-$2:"')
        self.program("home-65534/.cargo/bin/cargo", 'echo "cargo as $EUID"')
        self.program("scripts/job.sh", ". scripts/lib.sh; scripts/compile.sh demo; mkdir target/logs; touch target/logs/job; exit 3")
        self.write("rust-toolchain.toml", "")
        done = self.shell("chown -R 65534 . && scripts/job.sh", SUDO_UID="65534", SUDO_GID="65534")
        self.assertEqual((done.returncode, done.stdout), (3, "cargo as 65534\n"), done.stderr)
        self.assertEqual(self.shell("find target home-65534 ! -uid 65534").stdout, "")


class Host(Checkout):
    def test_the_demo_names_the_cause_before_it_builds(self):
        self.root.chmod(0o755)
        self.program("scripts/setup.sh", "exit 9")
        self.assertRegex(self.shell("setpriv --reuid=65534 scripts/demo.sh").stderr, r"needs root\nhint: .*sudo")
        self.assertRegex(self.shell("setpriv --bounding-set=-sys_admin scripts/demo.sh").stderr, r"CAP_SYS_ADMIN\nhint: .*--privileged")
        self.program("bin/losetup", "exit 1")
        self.assertIn("no usable loop device", self.shell("scripts/demo.sh").stderr)
        self.assertFalse((self.root / "target").exists())

    def test_macos_is_told_what_to_do_also_under_sudo(self):
        self.program("bin/uname", "echo Darwin")
        for script in ["demo.sh", "test.sh quick"]:
            done = self.shell(f"scripts/{script}", SUDO_UID="501")
            self.assertEqual(done.returncode, 1)
            self.assertRegex(done.stderr, r"\A.*Darwin\nhint: .*virtual machine.*\n\Z")

    def test_ubuntu_22_04_is_told_what_to_do_with_or_without_its_keyring(self):
        self.program("scripts/setup.sh", "exit 9")
        self.write("os-release", "VERSION_CODENAME=jammy\n")
        self.write("old/debian-archive-keyring.gpg", "Debian Archive Automatic Signing Key (11/bullseye)")
        self.write("none/.keep", "")
        for keys in ["old", "none"]:
            mounts = f"mount --bind {keys} /usr/share/keyrings; mount --bind os-release /etc/os-release"
            done = self.shell(f"unshare --mount --propagation private sh -ec '{mounts}; scripts/demo.sh'")
            self.assertRegex(done.stderr, r"too old.*\nhint: .*docker run")

    def test_the_demo_reports_a_failed_image_without_waiting_for_the_compiler(self):
        self.program("scripts/host.sh", "")
        self.program("scripts/setup.sh", "")
        self.program("scripts/compile.sh", "sleep 1000")
        self.program("scripts/machine-parts.sh", "echo no mirror; exit 1")
        done = self.shell("scripts/demo.sh")
        self.assertEqual(done.returncode, 1)
        self.assertIn("no mirror", done.stderr)

    def test_a_silent_step_shows_that_it_is_alive(self):
        self.program("step", "echo linking; until grep -q '[.] linking' screen; do sleep 0.1; done")
        done = self.shell(". scripts/lib.sh && logged log timeout 100 ./step 2>screen", MUSTER_PROGRESS_SECONDS="0.1")
        self.assertEqual(done.returncode, 0)
