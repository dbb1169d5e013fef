"""Checks recorded metrics of a server's agent: promtool, the documentation and the alert rules must agree with them."""

import re
import subprocess
import unittest
from pathlib import Path

REPO = Path(__file__).parents[3]
RECORDED = (REPO / "agent/tests/fixtures/server.prom").read_text()
SERVED = re.findall(r"^# TYPE (\w+) (\w+)$", RECORDED, re.MULTILINE)


class Metrics(unittest.TestCase):
    def test_promtool_finds_nothing(self):
        checked = subprocess.run(["promtool", "check", "metrics"], input=RECORDED, capture_output=True, text=True)
        self.assertEqual((checked.returncode, checked.stdout + checked.stderr), (0, ""))

    def test_the_documentation_has_each_name_with_its_type_and_no_other(self):
        row = r"^\| `(muster_\w+)` \| (\w+) \|"
        documented = re.findall(row, (REPO / "docs/alerting.md").read_text(), re.MULTILINE)
        self.assertEqual(sorted(documented), sorted(SERVED))

    def test_each_name_in_the_alert_rules_is_served(self):
        rules = (REPO / "images/addons/alerting/rules").glob("*.yaml")
        used = {name for file in rules for name in re.findall(r"\bmuster_\w+", file.read_text())}
        self.assertIn("muster_node_ready", used)
        self.assertEqual(used - {name for name, _ in SERVED}, set())


if __name__ == "__main__":
    unittest.main()
