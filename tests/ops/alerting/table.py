"""Reads the rules and cases.yaml, and makes the test files of promtool and vmalert-tool."""

import re
from pathlib import Path

import yaml

HERE = Path(__file__).parent
ADDON = HERE.parents[2] / "images/addons/alerting"
RULES = sorted((ADDON / "rules").glob("*.yaml"))
MINUTE = "1m"


def alerts():
    """Each alert by name, with the name of its group."""
    groups = [group for file in RULES for group in yaml.safe_load(file.read_text())["groups"]]
    return {rule["alert"]: rule | {"group": group["name"]} for group in groups for rule in group["rules"] if "alert" in rule}


def cases():
    table = yaml.safe_load((HERE / "cases.yaml").read_text())
    metrics = {name: (labels, source["scraped"]) for source in table["sources"] for name, labels in source["metrics"].items()}
    return [case | {"series": [parse(series, metrics) for series in case["series"]]} for case in table["cases"]]


def parse(series, metrics):
    """`name{labels} values` -> (name, all labels, values). Labels that the source does not have are an error."""
    name, written, values = re.fullmatch(r"([\w:/]+)(?:{(.*?)})? (.+)", series).groups()
    labels = dict(re.findall(r'(\w+)="(.*?)"', written or ""))
    expected, scraped = metrics[name]
    if sorted(labels) != sorted(expected):
        raise ValueError(f"{name} has the labels {expected}, not {list(labels)}")
    return name.rpartition("/")[2], labels | scraped, values


def test_file(tool):
    """The unit tests for `promtool` or `vmalert-tool`; the two formats differ in one field."""
    rules = alerts()
    return {
        "rule_files": [str(file) for file in RULES],
        "evaluation_interval": MINUTE,
        "tests": [test(case, rules[case["alert"]], tool) for case in cases()],
    }


def test(case, rule, tool):
    names = {"alertname": case["alert"]} | ({"groupname": rule["group"]} if tool == "vmalert-tool" else {})
    silent = [*case.get("silent", []), *([case["resolved"]] if "resolved" in case else [])]
    checks = [names | {"eval_time": time, "exp_alerts": []} for time in silent]
    if "fires" in case:
        labels = case["labels"] if "labels" in case else case["series"][0][1]
        expected = {
            "exp_labels": labels | rule["labels"],
            "exp_annotations": rule["annotations"] | {"summary": case["summary"]},
        }
        checks.append(names | {"eval_time": case["fires"], "exp_alerts": [expected]})
    return {
        "interval": MINUTE,
        "input_series": [{"series": selector(name, labels), "values": values} for name, labels, values in case["series"]],
        "alert_rule_test": checks,
    }


def selector(name, labels):
    return name + "{" + ",".join(f'{key}="{value}"' for key, value in labels.items()) + "}"
