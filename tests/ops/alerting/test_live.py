"""Runs the real programs with the shipped rules and configuration, from a metric to messages in Slack and Discord."""

import json
import queue
import subprocess
import tempfile
import time
import unittest
import urllib.error
import urllib.parse
import urllib.request
from pathlib import Path

import table
import yaml
from fakes import DISCORD, HEARTBEAT, SLACK, Fakes
from tools import alertmanager, run

PATIENCE = 120  # seconds for anything to arrive
AGENT = "127.74.82.1"  # the address of the fake agent and the programs, whose ports are fixed


def shipped_arguments(name):
    """The arguments of the container in NAME.yaml."""
    deployment = next(yaml.safe_load_all((table.ADDON / f"{name}.yaml").read_text()))
    return deployment["spec"]["template"]["spec"]["containers"][0]["args"]


class Live(unittest.TestCase):
    maxDiff = None

    def setUp(self):
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.folder = Path(folder.name)
        self.fakes = Fakes()
        self.addCleanup(self.fakes.close)
        # A free port that the kernel has chosen may be taken again before a program binds it.
        self.metrics, self.rules, self.alerts = (f"http://{AGENT}:{port}" for port in (18428, 18880, 19093))

    def start(self, *command):
        log = (self.folder / "log").open("a")
        # It also ends when this test is killed.
        process = subprocess.Popen(["setpriv", "--pdeathsig", "KILL", *command], stdout=log, stderr=subprocess.STDOUT)
        self.addCleanup(log.close)
        self.addCleanup(process.wait)
        self.addCleanup(process.kill)
        return process

    def start_victoria_metrics(self, *arguments):
        self.start("victoria-metrics", f"-storageDataPath={self.folder}/data", "-search.latencyOffset=0s",
                   f"-httpListenAddr={self.metrics.removeprefix('http://')}", *arguments)
        self.wait_for(f"{self.metrics}/health", bool)

    def start_alertmanager(self, **webhooks):
        for name, path in webhooks.items():
            (self.folder / name).write_text(self.fakes.url + path + "\n")
        notify = yaml.safe_load((table.ADDON / "notify.yaml").read_text().replace("/etc/webhooks", str(self.folder)))
        notify["route"] |= {"group_wait": "100ms", "group_interval": "1s"}
        (self.folder / "notify.yaml").write_text(yaml.safe_dump(notify))
        changed = {"--config.file": f"{self.folder}/notify.yaml", "--storage.path": f"{self.folder}/state"}
        arguments = [f"{key}={changed.get(key, value)}" for key, _, value in (a.partition("=") for a in shipped_arguments("alertmanager"))]
        self.start(*alertmanager("prometheus-alertmanager"), *arguments, f"--web.listen-address={self.alerts.removeprefix('http://')}")
        self.wait_for(f"{self.alerts}/-/ready", bool)

    def start_vmalert(self):
        arguments = [a.replace("$(VICTORIA_METRICS)", self.metrics).replace("http://alertmanager:9093", self.alerts)
                     .replace("=/rules", f"={table.ADDON}/rules") for a in shipped_arguments("vmalert")]
        return self.start("vmalert", *arguments, "-evaluationInterval=1s", "-rule.evalDelay=0s",
                          f"-httpListenAddr={self.rules.removeprefix('http://')}")

    def wait_for(self, url, found):
        """Waits until the answer of this address is as wanted, and returns it."""
        def answer():
            try:
                with urllib.request.urlopen(url, timeout=PATIENCE) as response:
                    body = response.read().decode()
            except (urllib.error.URLError, ConnectionError):
                return None
            return body if found(body) else None
        return self.until(answer, url)

    def until(self, check, what):
        """Waits until `check` has a result, and returns it."""
        end = time.monotonic() + PATIENCE
        while time.monotonic() < end:
            if result := check():
                return result
            time.sleep(0.05)
        self.fail(f"{what}: not as expected after {PATIENCE} s\n{self.log()}")

    def log(self):
        """The output of all programs."""
        return (self.folder / "log").read_text()

    def inject(self, *samples):
        urllib.request.urlopen(f"{self.metrics}/api/v1/import/prometheus", "\n".join(samples).encode() + b"\n").close()
        urllib.request.urlopen(f"{self.metrics}/internal/force_flush").close()

    def test_every_query_of_the_dashboard_finds_what_an_agent_serves(self):
        self.start_victoria_metrics()
        recorded = (table.ADDON.parents[2] / "agent/tests/fixtures/server.prom").read_text().splitlines()
        # The scrape job adds the label `node`.
        urllib.request.urlopen(
            f"{self.metrics}/api/v1/import/prometheus?extra_label=node=mini-pc-1&timestamp={int(time.time() - 60) * 1000}",
            "\n".join(line.replace('node="mini-pc-1",', "") for line in recorded).encode(),
        ).close()
        self.inject()
        [dashboard] = yaml.safe_load((table.ADDON / "dashboard.yaml").read_text())["data"].values()
        panels = json.loads(dashboard)["panels"]
        queries = [target["expr"].replace("$node", ".+") for panel in panels for target in panel.get("targets", [])]
        self.assertGreater(len(queries), 10)
        for query in queries:
            url = f"{self.metrics}/api/v1/query?" + urllib.parse.urlencode({"query": query, "nocache": 1})
            self.wait_for(url, lambda body: json.loads(body)["data"]["result"])

    def next_message(self, path):
        try:
            return self.fakes.received[path].get(timeout=PATIENCE)
        except queue.Empty:
            self.fail(f"nothing arrived at {path}")

    def test_an_alert_and_its_end_arrive_in_slack_and_discord(self):
        pressure = 'kube_node_status_condition{condition="DiskPressure",node="mini-pc-2",status="true"}'
        self.start_victoria_metrics()
        # All series exist before the first query: VictoriaMetrics remembers for ten seconds that it found none.
        self.inject(
            f"{pressure} 0",
            'kube_pod_container_status_restarts_total{container="kube-kata",namespace="kube-system",pod="kata-deploy-x",uid="u1"} 12',
            'kube_pod_info{namespace="kube-system",node="mini-pc-1",pod="kata-deploy-x",uid="u1"} 1',
            'kube_node_labels{label_katacontainers_io_kata_runtime="true",node="mini-pc-1"} 1',
        )
        self.start_alertmanager(slack=SLACK, discord=DISCORD, heartbeat=HEARTBEAT)
        self.start_vmalert()
        quiet = self.wait_for(f"{self.alerts}/api/v2/alerts?filter=alertname=KataDeployRestarting", lambda body: len(json.loads(body)) == 1)
        self.assertEqual(json.loads(quiet)[0]["receivers"], [{"name": "nobody"}])

        self.inject(f"{pressure} 1")
        rule = table.alerts()["NodeDiskPressure"]["annotations"]
        text = f"Node mini-pc-2 is running out of disk space\n\n{rule['description']}\nWhat to do: {rule['runbook']}"
        self.assert_both("critical: NodeDiskPressure", text, "danger", 0x992D22)

        self.inject(f"{pressure} 0")
        self.assert_both("resolved: NodeDiskPressure", "Resolved: Node mini-pc-2 is running out of disk space", "good", 0x2ECC71)

        # All messages were read above, so there was none about KataDeployRestarting.
        self.assertTrue(self.fakes.received[SLACK].empty() and self.fakes.received[DISCORD].empty())
        self.assertEqual(self.next_message(HEARTBEAT)["commonLabels"]["alertname"], "Watchdog")

    def test_a_restart_of_vmalert_keeps_the_waiting_time(self):
        self.start_victoria_metrics()
        self.inject('kube_node_status_condition{condition="Ready",node="mini-pc-2",status="true"} 0')

        def waiting_since():
            body = self.wait_for(f"{self.rules}/api/v1/alerts", lambda body: "NodeNotReady" in body)
            return [alert["activeAt"] for alert in json.loads(body)["data"]["alerts"] if alert["name"] == "NodeNotReady"]

        vmalert = self.start_vmalert()
        before = waiting_since()
        vmalert.terminate()
        vmalert.wait()
        urllib.request.urlopen(f"{self.metrics}/internal/force_flush").close()
        self.start_vmalert()
        self.until(lambda: waiting_since() == before, f"the alert waits since {before}")

    def test_without_discord_slack_still_gets_its_message(self):
        self.start_alertmanager(slack=SLACK)
        # The command of docs/alerting.md.
        code, output = run(*alertmanager("amtool"), "alert", "add", "Test", "severity=warning", "--annotation=summary=Hello",
                           f"--alertmanager.url={self.alerts}")
        self.assertEqual(code, 0, output)
        self.assertEqual(self.next_message(SLACK)["attachments"][0]["title"], "warning: Test")
        self.until(lambda: f"open {self.folder}/discord: no such file" in self.log(), "Alertmanager's log names the missing address")

    def test_no_field_can_mention_or_link_anything(self):
        self.start_alertmanager(slack=SLACK, discord=DISCORD)
        field = "<!channel> @here [a](https://b.test) 1.5"
        annotations = dict.fromkeys(["summary", "description", "runbook"], field)
        alerts = [{"labels": {"alertname": field, "severity": field}, "annotations": annotations}]
        request = urllib.request.Request(f"{self.alerts}/api/v2/alerts", json.dumps(alerts).encode(), {"Content-Type": "application/json"})
        urllib.request.urlopen(request).close()
        [slack], [discord] = self.next_message(SLACK)["attachments"], self.next_message(DISCORD)["embeds"]
        self.assertNotRegex(json.dumps([slack, discord]), r"[<@]|b\.test")
        for text in slack["text"], discord["description"]:
            self.assertEqual(text.splitlines()[0].split(), ["!channel", "here", "a", "(https", "b[.]test)", "1.5"])

    def assert_both(self, title, text, slack_color, discord_color):
        [attachment] = self.next_message(SLACK)["attachments"]
        self.assertEqual([attachment[key].strip() for key in ("title", "fallback", "text", "color")], [title, title, text, slack_color])
        [embed] = self.next_message(DISCORD)["embeds"]
        self.assertEqual(embed | {"description": embed["description"].strip()}, {"title": title, "description": text, "color": discord_color})

    def test_agents_are_found_through_the_kubernetes_api(self):
        agent = Fakes(AGENT, 7482, {"/metrics": 'muster_node_info{node="mini-pc-1",role="server"} 1\nmuster_node_ready 1\n'})
        self.addCleanup(agent.close)
        node = {"metadata": {"name": "mini-pc-1"}, "status": {
            "addresses": [{"type": "InternalIP", "address": AGENT}], "daemonEndpoints": {"kubeletEndpoint": {"Port": 10250}}}}
        self.fakes.pages["/api/v1/nodes"] = json.dumps({"kind": "NodeList", "metadata": {"resourceVersion": "1"}, "items": [node]})
        [job] = [j for j in yaml.safe_load((table.ADDON / "scrape.yaml").read_text())["scrape_configs"] if j["job_name"] == "muster"]
        job["kubernetes_sd_configs"][0]["api_server"] = self.fakes.url
        (self.folder / "scrape.yaml").write_text(yaml.safe_dump({"global": {"scrape_interval": "1s"}, "scrape_configs": [job]}))
        self.start_victoria_metrics(f"-promscrape.config={self.folder}/scrape.yaml")
        self.wait_for(f"{self.metrics}/api/v1/targets?state=active", lambda body: '"health":"up"' in body)
        urllib.request.urlopen(f"{self.metrics}/internal/force_flush").close()
        query = urllib.parse.urlencode({"match[]": '{job="muster",node="mini-pc-1",exported_node=""}'})
        wanted = {"up", "muster_node_info", "muster_node_ready"}
        self.wait_for(f"{self.metrics}/api/v1/series?{query}", lambda body: wanted <= {s["__name__"] for s in json.loads(body)["data"]})


if __name__ == "__main__":
    unittest.main()
