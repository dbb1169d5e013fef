"""Tests the script that starts the staging machines each morning, with a fake clock and a fake `az`, and its role."""

import contextlib
import io
import json
import os
import re
import subprocess
import tempfile
import time
import unittest
from datetime import UTC, date, datetime, timedelta
from functools import partial
from importlib.machinery import SourceFileLoader
from importlib.util import module_from_spec, spec_from_loader
from pathlib import Path
from unittest.mock import patch
from zoneinfo import ZoneInfo, reset_tzpath

from tools import COLLECTION, changes, cores, http_server, private_folders, with_every_core

ROLE = COLLECTION / "roles/azure_autostart"
loader = SourceFileLoader("autostart", str(ROLE / "files/azure-autostart"))
autostart = module_from_spec(spec_from_loader(loader.name, loader))
loader.exec_module(autostart)
SETTINGS = {
    "resource_group": "sharpi-compute-staging",
    "machines": ["vm-sandbox-1", "vm-sandbox-2"],
    "start": "08:00",
    "end": "20:00",
    "time_zone": "America/Sao_Paulo",
}
# Summer time from October to February, two hours ahead. Brazil has none since 2019, but may decide so again.
SUMMER_TIME = """
Rule  Summer  2020  max  -  Oct  Sun>=15  0:00  2:00  S
Rule  Summer  2020  max  -  Feb  Sun>=15  0:00  0     -
Zone  Test/Summer  -3:00  Summer  %s
"""


def at(text):
    """A time in São Paulo."""
    return datetime.fromisoformat(text).replace(tzinfo=ZoneInfo("America/Sao_Paulo")).astimezone(UTC)


class Days(unittest.TestCase):
    def starts(self, zone):
        """The starts of 400 days with two changes of the year and a 29 February, for a cron in UTC."""
        done, starts = {}, []
        for quarter in range(400 * 24 * 4):
            local = (datetime(2027, 12, 1, tzinfo=UTC) + timedelta(minutes=15 * quarter)).astimezone(ZoneInfo(zone))
            for machine in autostart.due(local, done, dict(SETTINGS, machines=["one"])):
                starts.append(local.strftime("%Y-%m-%d %H:%M"))
                done[machine] = starts[-1][:10]
        return starts

    def weekdays(self):
        days = [date(2027, 12, 1) + timedelta(days=day) for day in range(400)]
        return [f"{day} 08:00" for day in days if day.weekday() < 5]

    def test_every_weekday_at_eight_in_sao_paulo(self):
        self.assertEqual(self.starts("America/Sao_Paulo"), self.weekdays())

    def test_summer_time_does_not_move_the_start(self):
        with tempfile.TemporaryDirectory() as folder:
            subprocess.run(["/usr/sbin/zic", "-d", folder, "-"], input=SUMMER_TIME, text=True, check=True)
            reset_tzpath([folder])
            self.addCleanup(reset_tzpath)
            offsets = {datetime(2028, month, 1, tzinfo=ZoneInfo("Test/Summer")).utcoffset() for month in (1, 7)}
            self.assertEqual(offsets, {timedelta(hours=-1), timedelta(hours=-3)})
            self.assertEqual(self.starts("Test/Summer"), self.weekdays())


# What `az vm start` answers, and the command that must be in the message.
FAILURES = {
    "expired login": (
        """echo "ERROR: AADSTS700082: The refresh token has expired due to inactivity. Trace ID: 1" >&2
        echo "Interactive authentication is needed. Please run:" >&2
        echo "az login --scope https://management.core.windows.net//.default" >&2; exit 1""",
        "az login",
    ),
    "missing machine": (
        """echo "ERROR: (ResourceNotFound) The Resource 'Microsoft.Compute/virtualMachines/vm-sandbox-1' under resource \
        group 'sharpi-compute-staging' was not found." >&2; exit 3""",
        "az vm list",
    ),
    "quota": (
        """echo "ERROR: (OperationNotAllowed) Operation could not be completed as it results in exceeding approved \
        Total Regional Cores quota. Location: brazilsouth, Current Limit: 4" >&2; exit 1""",
        "az vm list-usage",
    ),
    # As the real `az`, a script that starts another process.
    "no answer": ("sleep 120; exit 0", "az vm start --resource-group sharpi-compute-staging --name vm-sandbox-1"),
}


class Script(unittest.TestCase):
    def setUp(self):
        self.folder = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.messages, self.webhook_status = [], 200
        address = self.enterContext(http_server(self.hear))
        self.settings = dict(SETTINGS, webhook=f"{address}/services/T0/B0/secret")
        self.enterContext(patch.object(autostart, "SETTINGS", self.folder / "settings"))
        self.enterContext(patch.object(autostart, "DONE", self.folder / "done"))
        self.enterContext(patch.dict(os.environ, PATH=f"{self.folder}:/usr/bin:/bin"))
        az = self.folder / "az"
        az.write_text(f'#!/bin/sh\necho "$@" >>{self.folder}/calls\n. {self.folder}/"$6"\n')
        az.chmod(0o755)
        for machine in SETTINGS["machines"]:
            (self.folder / machine).write_text("exit 0")

    def hear(self, _, path, body):
        if self.webhook_status == 200:
            self.messages.append((path, body))
        return self.webhook_status, {}

    def run_at(self, text, *arguments):
        """Runs the script at this time. Returns the exit code and the machines that were started."""
        autostart.SETTINGS.write_text(json.dumps(self.settings))
        calls = self.folder / "calls"
        calls.write_text("")
        self.said = io.StringIO()
        with contextlib.redirect_stderr(self.said):
            code = autostart.main(list(arguments), at(text))
        self.assertNotIn("secret", self.said.getvalue())
        return code, sorted(call.split()[-1] for call in calls.read_text().splitlines())

    def test_it_starts_both_machines_once_a_day(self):
        self.assertEqual(self.run_at("2026-12-17 08:00"), (0, SETTINGS["machines"]))
        self.assertEqual(self.run_at("2026-12-17 08:15"), (0, []))
        self.assertEqual(self.run_at("2026-12-17 08:15", "--now"), (0, SETTINGS["machines"]))
        self.assertEqual(self.messages, [])

    def test_a_missed_start_is_made_up_for_on_the_same_working_day_only(self):
        self.run_at("2026-12-17 08:00")
        for other in ["2026-12-18 20:00", "2026-12-19 09:00", "2026-12-20 12:00", "2026-12-21 07:59"]:
            self.assertEqual(self.run_at(other), (0, []), other)
        self.assertEqual(self.run_at("2026-12-21 10:30"), (0, SETTINGS["machines"]))

    def test_a_failure_is_reported_with_a_hint_and_the_other_machine_starts(self):
        for name, (answer, remedy) in FAILURES.items():
            with self.subTest(name), patch.object(autostart, "TIMEOUT_S", 10 if name == "no answer" else 60):
                (self.folder / "vm-sandbox-1").write_text(answer)
                self.messages.clear()
                began = time.monotonic()
                self.assertEqual(self.run_at("2026-12-17 08:00", "--now"), (1, SETTINGS["machines"]))
                self.assertLess(time.monotonic() - began, 100)
                [(_, body)] = self.messages
                self.assertRegex(body["text"], r"^Azure: 1 of 2 machines did not start.\nvm-sandbox-1: ")
                self.assertIn(f"\n{remedy}", body["text"])
                self.assertNotIn("vm-sandbox-2", body["text"])

    def test_a_missing_azure_cli_is_reported_to_discord(self):
        (self.folder / "az").unlink()
        self.settings["webhook"] = self.settings["webhook"].replace("/services/", "/api/webhooks/")
        self.assertEqual(self.run_at("2026-12-17 08:00"), (1, []))
        [(path, body)] = self.messages
        self.assertEqual(path, "/api/webhooks/T0/B0/secret")
        self.assertEqual(list(body), ["content"])
        self.assertIn("sudo apt install azure-cli", body["content"])

    def test_it_tries_again_until_it_starts_or_has_reported_the_failure(self):
        (self.folder / "vm-sandbox-1").write_text("exit 1")
        self.webhook_status = 503
        self.assertEqual(self.run_at("2026-12-17 08:00"), (autostart.TRY_AGAIN, SETTINGS["machines"]))
        self.webhook_status = 200
        self.assertEqual(self.run_at("2026-12-17 08:05"), (1, ["vm-sandbox-1"]))
        self.assertEqual(len(self.messages), 1)
        self.assertEqual(self.run_at("2026-12-17 08:10"), (0, []))

    def test_wrong_settings_are_named(self):
        right = self.settings
        for wrong in [{"time_zone": "Brazil/Nowhere"}, {"start": None}, {"machines": 5}]:
            self.settings = dict(right, **wrong)
            self.assertEqual(self.run_at("2026-12-17 08:00"), (1, []))
            self.assertIn("hint: ", self.said.getvalue())

    def test_a_half_written_state_file_does_no_harm(self):
        autostart.DONE.write_text('{"vm-san')
        self.assertEqual(self.run_at("2026-12-17 08:00"), (0, SETTINGS["machines"]))


# Each inventory host is localhost, so the role, or its part for timer or cron, runs once for each.
RUNS = """
- hosts: all
  connection: local
  serial: 1
  gather_facts: false
  vars:
    azure_autostart_user: root
    azure_autostart_webhook: https://hooks.slack.com/services/secret
  tasks:
    - ansible.builtin.include_role:
        name: muster.cluster.azure_autostart
        tasks_from: "{{ inventory_hostname | split('_') | first }}"
"""
CRONTAB = "etc/cron.d/azure-autostart"
TIMER = "etc/systemd/system/azure-autostart.timer"
ENABLED = "etc/systemd/system/timers.target.wants/azure-autostart.timer"


class Role(unittest.TestCase):
    @with_every_core
    def test_it_installs_what_it_says_and_a_second_run_changes_nothing(self, core):
        with private_folders() as inside:
            root = Path(f"/proc/{inside}/root")
            play = partial(core.run, "ansible-playbook", inside=inside, SYSTEMD_OFFLINE="1")

            said = play("muster.cluster.azure_autostart", "--check", "--diff", SUDO_USER="nobody")[1]
            self.assertGreater(changes(said)["localhost"], 0, said)
            self.assertIn("+User=nobody\n", said)
            self.assertEqual(list(root.glob("etc/**/azure*")) + list(root.glob("usr/local/bin/azure*")), [])

            (root / CRONTAB).write_text("of an earlier run with cron")
            said = play("-i", "main,main_again", core.file("runs.yml", RUNS), "--diff")[1]
            self.assertEqual([host for host, count in changes(said).items() if count == 0], ["main_again"], said)
            self.assertNotIn("services/secret", said)

            self.assertEqual((root / "etc/azure-autostart.json").stat().st_mode & 0o777, 0o600)
            self.assertEqual(((root / CRONTAB).exists(), (root / ENABLED).is_symlink()), (False, True))
            self.assertEqual(core.run("systemd-analyze", "verify", "azure-autostart.timer", inside=inside), (0, ""))
            self.next_runs_are_weekdays_at_eight((root / TIMER).read_text())

    def test_cron_replaces_the_timer(self):
        core = cores()[0]
        with private_folders() as inside:
            root = Path(f"/proc/{inside}/root")
            changes(core.run("ansible-playbook", "-i", "timer,cron", core.file("runs.yml", RUNS), inside=inside, SYSTEMD_OFFLINE="1")[1])
            self.assertIn("*/15 * * * * root azure-autostart\n", (root / CRONTAB).read_text())
            self.assertTrue((root / TIMER).exists())
            self.assertFalse((root / ENABLED).is_symlink())

    def next_runs_are_weekdays_at_eight(self, timer):
        calendar = re.search("OnCalendar=(.+)", timer)[1]
        command = ["systemd-analyze", "calendar", "--iterations=10", calendar]
        said = subprocess.run(command, env=dict(os.environ, TZ="UTC"), capture_output=True, text=True, check=True).stdout
        runs = [datetime.fromisoformat(f"{run}+00:00") for run in re.findall(r" (\S+ \S+) UTC$", said, re.MULTILINE)]
        self.assertEqual(len(runs), 10, said)
        local = [run.astimezone(ZoneInfo("America/Sao_Paulo")) for run in runs]
        self.assertEqual({run.strftime("%H:%M") for run in local}, {"08:00"})
        self.assertEqual({run.weekday() for run in local}, {0, 1, 2, 3, 4})
