"""Selects the findings that must stop a run."""
from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any
from urllib.parse import urlsplit

Record = Mapping[str, Any]

# The types under which each service may be in the catalog, the current one first.
TYPES = {"nova": ["compute"], "cinder": ["block-storage", "volumev3", "volume"], "neutron": ["network"],
         "glance": ["image"], "placement": ["placement"], "barbican": ["key-manager"]}


def rule_problems(services: Sequence[Record], catalog: Sequence[str], overrides: str) -> list[str]:
    """keystonemiddleware rejects every token with access rules unless its own service_type is in the catalog."""
    problems = set()
    for service in services:
        name, configured = service["name"], service["type"]
        listed = [it for it in TYPES[name] if it in catalog]
        if listed and configured not in catalog:
            problems.add(
                f"{name.title()} would reject the decider's credential, because its service_type "
                f"({configured or 'unset'}) is not in the catalog. Either set `service_type = {listed[0]}` under "
                f"[keystone_authtoken] in {overrides}/{name}.conf and run `kolla-ansible reconfigure -t {name}`, or "
                "set `ceilometer_ha_access_rules: false`, which gives the decider all of an administrator's rights")
    return sorted(problems)


def node_failures(report: Record, running: Sequence[str], all_are_up: bool) -> list[str]:
    """Lists the failed checks of a node, except those that another host's outage explains.

    `running` are the addresses of the controllers that were reached.
    """
    def is_explained(finding: Record) -> bool:
        if finding["check"] == "publisher":
            return urlsplit(finding["subject"]).hostname not in [it.strip("[]") for it in running]
        # A storage server can run on a host that is off. The check `storage` fails if too few remain.
        return bool(finding["check"] == "gateway")

    explained = [it for it in report["findings"] if not all_are_up and is_explained(it)]
    failed = [it for it in report["findings"] if it["verdict"] == "fail"]
    excused = [it for it in failed if it in explained]
    # An agent is not ready while any collector is unreachable. The last play checks that its readings arrive. The test
    # of such a collector can pass, because the agent's own datagrams use up the ICMP errors that a kernel allows.
    if excused or any(it["subject"].startswith("udp:") for it in explained):
        excused += [it for it in failed if it["check"] == "agent"]
    return [f"{it['check']} {it['subject']}: {it['found']}; {it['advice']}" for it in failed if it not in excused]


class FilterModule:
    def filters(self) -> dict[str, Any]:
        return {f"ceilometer_ha_{it.__name__}": it for it in (rule_problems, node_failures)}
