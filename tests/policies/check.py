"""Checks the shipped policy files against the default rules of every supported OpenStack release.

A rule in a policy file replaces the default, so it must allow every other user exactly what that did. Run this with the
Python of target/openstack/venv. Its argument is a directory for the releases' packages, which come from PyPI.
"""
import importlib
import itertools
import subprocess
import sys
import types
import zipfile
from pathlib import Path
from unittest import mock

import yaml
from oslo_config import cfg
from oslo_policy import policy

POLICIES = Path(__file__).resolve().parents[2] / "packaging/policies"
RELEASES = ["2023.1", "2023.2", "2024.1", "2024.2", "2025.1", "2025.2", "2026.1", "2026.2"]
# The package, the module with its rules, its major version in the newest release, and the oldest release for our file.
SERVICES = {
    "nova": ("nova", "nova.policies", 34, "2023.1"),
    "cinder": ("cinder", "cinder.policies", 29, "2023.1"),
    "neutron": ("neutron", "neutron.conf.policies", 29, "2025.2"),
    "glance": ("glance", "glance.policies", 33, "2023.1"),
    "barbican": ("barbican", "barbican.common.policies", 23, "2023.1"),
    "placement": ("openstack-placement", "placement.policies", 16, "2023.1")}
ROLES = [["admin", "manager", "member", "reader"], ["manager", "member", "reader"], ["member", "reader"], ["reader"],
         ["service"], ["other"]]


def download(cache, package, major):
    directory = cache / f"{package}-{major}"
    if not (directory / "unpacked").exists():
        subprocess.run([sys.executable, "-m", "pip", "download", "--quiet", "--no-deps", "--only-binary=:all:",
                        "--disable-pip-version-check", "--dest", directory, f"{package}=={major}.0.0"], check=True)
        with zipfile.ZipFile(next(directory.glob("*.whl"))) as wheel:
            wheel.extractall(directory, [name for name in wheel.namelist() if "polic" in name])
        (directory / "unpacked").touch()
    return directory


def default_rules(directory, module):
    """Imports only the rules, since the rest of an old release does not run with today's libraries."""
    top, *parents, _ = module.split(".")
    for name in [name for name in sys.modules if name.partition(".")[0] == top]:
        del sys.modules[name]
    sys.modules.update({f"{top}.{name}": mock.MagicMock() for name in ("i18n", "_i18n", "conf")})
    for parts in itertools.accumulate([[top], *([parent] for parent in parents)]):
        package = sys.modules[".".join(parts)] = types.ModuleType(".".join(parts))
        package.__path__ = [str(directory.joinpath(*parts))]
    return {rule.name: rule.check_str for rule in importlib.import_module(module).list_rules()}


def enforcer(rules):
    result = policy.Enforcer(cfg.ConfigOpts(), policy_file="unused", use_conf=False)
    result.set_rules(policy.Rules.from_dict(rules))
    return result


def differences(defaults, ours):
    before, after = enforcer(defaults), enforcer(defaults | ours)
    for rule, roles, project in itertools.product(ours.keys() & defaults.keys(), ROLES, ["owner", "other"]):
        target = {"project_id": "owner", "visibility": "private"}
        user = {"roles": roles, "project_id": project, "is_admin": "admin" in roles, "is_admin_project": True,
                "service_roles": ["service"]}
        if (was := before.enforce(rule, target, user)) != after.enforce(rule, target, user):
            yield f"{'takes' if was else 'gives'} {rule} {'from' if was else 'to'} {roles[0]} of the {project} project"


def main():
    cache, problems, checked = Path(sys.argv[1]), [], 0
    for service, (package, module, newest, oldest) in SERVICES.items():
        ours = yaml.safe_load((POLICIES / f"{service}-policy.yaml").read_text())
        for age, release in enumerate(reversed(RELEASES[RELEASES.index(oldest):])):
            defaults = default_rules(download(cache, package, newest - age), module)
            problems += [f"{service} {release}: the file {text}" for text in differences(defaults, ours)]
            checked += len(ours.keys() & defaults.keys())
    print(f"{checked} rules checked")
    sys.exit("\n".join(sorted(problems)) or None)


if __name__ == "__main__":
    main()
