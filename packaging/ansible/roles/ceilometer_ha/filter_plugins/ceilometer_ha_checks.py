"""Selects the findings of a node's checks that must stop a run, and those that it shows."""
from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any
from urllib.parse import urlsplit

Record = Mapping[str, Any]

# The role leaves these safeguards out in observe mode. In the other modes, the last play checks them.
SAFEGUARDS = {"autostart_rule_missing", "libvirt_guests_starts", "nova_resumes_guests", "mount_dependency_missing"}


def with_verdict(report: Record, verdict: str) -> list[Record]:
    return [it for it in report["findings"] if it["verdict"] == verdict and it["code"] not in SAFEGUARDS]


def describe(finding: Record) -> str:
    return f"{finding['check']} {finding['subject']}: {finding['found']}; {finding['advice']}"


def node_warnings(report: Record) -> list[str]:
    return [describe(it) for it in with_verdict(report, "warn")]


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
    failed = with_verdict(report, "fail")
    excused = [it for it in failed if it in explained]
    # An agent is not ready while any collector is unreachable. The last play checks that its readings arrive. The test
    # of such a collector can pass, because the agent's own datagrams use up the ICMP errors that a kernel allows.
    if excused or any(it["subject"].startswith("udp:") for it in explained):
        excused += [it for it in failed if it["check"] == "agent"]
    return [describe(it) for it in failed if it not in excused]


class FilterModule:
    def filters(self) -> dict[str, Any]:
        return {"ceilometer_ha_node_failures": node_failures, "ceilometer_ha_node_warnings": node_warnings}
