#!/usr/bin/python
"""Waits until the decider could recover the given hosts, and fails if a fault of the installation prevents that."""
from __future__ import annotations

import json
import time
from typing import Any

from ansible.module_utils.basic import AnsibleModule  # type: ignore[import-not-found]

# Other coverage reasons follow from an instance, an operator's choice or an outage.
FAULTS = {"missing_right", "right_unverified", "no_agent", "no_nova_service", "agent_untrusted", "agent_silent",
          "no_fence_device", "wrong_fence_device", "fence_device_failing", "identity_unverified",
          "autostart_possible", "mount_not_required"}
POLL_SECONDS = 5


def query(module: AnsibleModule, command: str, *names: str) -> dict[str, Any]:
    code, output, errors = module.run_command(["compute-ha", command, "--format=json", "--", *names])
    return dict(json.loads(output)) if code == 0 else {"warning": errors.strip() or f"exit code {code}"}


def faults(report: dict[str, Any], hosts: list[str], reasons: set[str]) -> list[str]:
    if report["warning"]:
        return [report["warning"]]
    rows = {row["host"]: row for row in report["hosts"]}
    found = {f"{it}: the decider does not know this host" for it in hosts if it not in rows}
    for row in (rows[it] for it in hosts if it in rows and rows[it]["mode"] != "observe"):
        findings = [finding for part in [row, *row["instances"]] for finding in part["findings"]]
        found |= {f"{row['host']}: {it['message']}; {it['remedy']}" for it in findings if it["reason"] in reasons}
    return sorted(found)


def has_started(module: AnsibleModule, host: str) -> bool:
    """Whether the leader's startup period is over. Until then, it fences no running host and refuses a drill."""
    report = query(module, "explain", host)
    gates = (report.get("assessment") or {}).get("gates", [])
    is_waiting = any(it["gate"] == "startup" and not it["is_open"] for it in gates)
    return report.get("source") == "leader" and not is_waiting


def main() -> None:
    module = AnsibleModule({"hosts": {"type": "list", "elements": "str", "required": True},
                            "has_broker": {"type": "bool", "required": True},
                            "timeout": {"type": "int", "default": 90}})
    hosts, deadline = module.params["hosts"], time.monotonic() + module.params["timeout"]
    reasons = FAULTS | {"broker_unverified"} if module.params["has_broker"] else FAULTS
    while hosts and not has_started(module, hosts[0]) and time.monotonic() < deadline:
        time.sleep(POLL_SECONDS)
    deadline = time.monotonic() + module.params["timeout"]
    while (found := faults(report := query(module, "coverage"), hosts, reasons)) and time.monotonic() < deadline:
        time.sleep(POLL_SECONDS)
    if found:
        module.fail_json(msg="everything is installed, but a failover would not work", faults=found)
    counts = report["summary"]["instances"]
    module.exit_json(changed=False, summary="Instances: " + ", ".join(f"{counts[it]} {it}" for it in counts))


if __name__ == "__main__":
    main()
