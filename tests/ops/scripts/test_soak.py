"""Runs scripts/soak.sh with small parts."""

from checkout import Checkout

PARTS = """
note() { echo "$1" >>ran; }
fragile() { test -e fixed; note fragile; }
interrupt() { if [ -e stops ]; then kill $$; sleep 100; fi; }
part first note 'first part'
part fragile fragile
part long interrupt
part last note last
"""


class Soak(Checkout):
    def setUp(self):
        super().setUp()
        self.write("scripts/soak-parts.sh", PARTS)
        self.program("scripts/host.sh", "")
        self.program("scripts/setup.sh", "")

    def soak(self, arguments=""):
        """Returns the exit code, the first word of each result in the table, and the parts that ran to their end."""
        ran = self.write("ran", "")
        done = self.shell(f"scripts/soak.sh {arguments}")
        return done.returncode, [line.split()[1] for line in done.stdout.splitlines()[1:]], ran.read_text().splitlines()

    def test_it_continues_after_a_failure_and_resumes_with_what_has_not_passed(self):
        self.assertEqual(self.soak(), (1, ["passed", "FAILED", "passed", "passed"], ["first part", "last"]))
        self.assertEqual(self.soak("last"), (0, ["passed"], ["last"]))
        self.assertEqual(self.soak("--resume")[0], 1)
        self.write("fixed", "")
        self.assertEqual(self.soak("--resume"), (0, ["passed"] * 4, ["fragile"]))

    def test_an_interrupted_run_does_not_inherit_earlier_results(self):
        self.write("fixed", "")
        self.assertEqual(self.soak()[0], 0)
        stops = self.write("stops", "")
        self.assertEqual(self.soak()[:2], (143, ["passed", "passed", "unfinished", "not"]))
        stops.unlink()
        self.assertEqual(self.soak("--resume"), (0, ["passed"] * 4, ["last"]))

    def test_a_wrong_name_and_the_list_run_nothing(self):
        self.assertEqual(self.soak("first frist"), (1, [], []))
        self.assertEqual(self.soak("--list"), (0, ["not"] * 4, []))
