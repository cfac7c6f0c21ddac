"""What the chart renders and refuses without a cluster."""

import shutil
import tomllib
from pathlib import Path

import pytest
import yaml
from processes import CHART, PROJECT, refusal, run

PUBLIC_KEY = "--set-file=recoveryKey=recovery.pem"
TEMPLATE = ("helm", "template", "keyraft", CHART, PUBLIC_KEY)


@pytest.fixture(scope="module", autouse=True)
def keys(servers):
    run("keyraft", "recovery-key", "create", "--out", ".")
    Path("both.pem").write_text(Path("recovery.pem").read_text() + Path("recovery.key").read_text())
    Path("bare.key").write_text(Path("recovery.key").read_text().split("-----")[2])
    for encoding in ("utf-16", "cp1252"):
        Path(encoding).write_text("# Schlüssel", encoding=encoding)
    Path("notepad.pem").write_text(Path("recovery.pem").read_text(), encoding="utf-8-sig", newline="\r\n")


def test_chart_passes_lint_and_has_the_version_of_the_program():
    run("helm", "lint", "--strict", CHART, PUBLIC_KEY)
    chart = yaml.safe_load((CHART / "Chart.yaml").read_text())
    version = tomllib.loads((PROJECT / "Cargo.toml").read_text())["workspace"]["package"]["version"]
    assert chart["version"] == chart["appVersion"] == version


def test_reference_has_every_value():
    page = (PROJECT / "docs/reference/helm-chart.md").read_text()
    for key, value in yaml.safe_load((CHART / "values.yaml").read_text()).items():
        for name in [f"{key}.{it}" for it in value] if isinstance(value, dict) else [key]:
            assert f"`{name}`" in page


def test_same_key_renders_the_same_text():
    assert run(*TEMPLATE) == run(*TEMPLATE, "--set-file=recoveryKey=notepad.pem")


@pytest.mark.parametrize(("option", "message"), [
    ("--set-file=recoveryKey=recovery.key", "contain a private key"),
    ("--set-file=recoveryKey=both.pem", "contain a private key"),
    ("--set-file=apply.state=recovery.key", "contain a private key"),
    ("--set-file=recoveryKey=bare.key", "not one public key"),
    ("--set-file=recoveryKey=/dev/null", "not one public key"),
    ("--set-file=apply.state=utf-16", "as UTF-8"),
    ("--set-file=apply.state=cp1252", "as UTF-8"),
    ("--set=replicas=2", "replicas"),
    ("--set=replicas=null", "replicas"),
    ("--set=replicas=8", "replicas"),
    ("--set=backup.claim=backups", "claim"),
])
def test_bad_value_is_refused(option, message):
    error = refusal(*TEMPLATE, option)
    assert message in error
    assert Path("recovery.key").read_text().splitlines()[2] not in error


@pytest.mark.parametrize("options", [(), ("--shares=3", "--threshold=2")])
def test_private_key_in_the_directory_of_the_chart_is_refused(tmp_path, options):
    chart = shutil.copytree(CHART, tmp_path / "chart")
    run("keyraft", "recovery-key", "create", "--out", chart / "recovery", *options)
    assert "move it out" in refusal("helm", "template", "keyraft", chart, PUBLIC_KEY)


def test_long_name_is_refused():
    assert "another name" in refusal("helm", "template", "a" * 38, CHART, PUBLIC_KEY)


def test_label_stays_text():
    label = 'a": {{ b }} #$(POD_NAME)'
    objects = yaml.safe_load_all(run(*TEMPLATE, f"--set-literal=label={label}"))
    assert [it["data"]["label"] for it in objects if it["kind"] == "ConfigMap"] == [label]


def test_rendering_contains_no_request_to_create_a_group():
    assert run(*TEMPLATE, "--set=createGroup=true") == run(*TEMPLATE, "--set=groupExists=true") == run(*TEMPLATE)


@pytest.mark.parametrize(("option", "kinds"), [
    ("label=default", {"CronJob", "PersistentVolumeClaim"}),
    ("backup.claimName=mine", {"CronJob"}),
    ("backup.enabled=false", set()),
])
def test_backups_are_on_by_default(option, kinds):
    objects = yaml.safe_load_all(run(*TEMPLATE, f"--set={option}"))
    assert {it["kind"] for it in objects} & {"CronJob", "PersistentVolumeClaim"} == kinds


def test_values_of_an_earlier_release_give_the_same_backups():
    assert run(*TEMPLATE, "--set=backup.enabled=null,backup.keep=null,backup.size=null") == run(*TEMPLATE)


@pytest.mark.parametrize(("option", "spec"), [
    ("label=default", {"clusterIP": "None", "publishNotReadyAddresses": True}),
    ("http.serviceType=ClusterIP", {"type": "ClusterIP"}),
])
def test_only_a_headless_service_leads_to_pods_that_are_not_ready(option, spec):
    objects = yaml.safe_load_all(run(*TEMPLATE, f"--set=http.enabled=true,{option}"))
    (found,) = (it["spec"] for it in objects if it["metadata"]["name"] == "keyraft-http")
    assert {key: value for key, value in found.items() if key not in ("selector", "ports")} == spec
