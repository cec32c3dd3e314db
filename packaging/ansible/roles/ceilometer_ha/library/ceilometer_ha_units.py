#!/usr/bin/python
"""Enables and starts units in the given order, and restarts or reloads those whose files have changed.

A stamp records each unit's last start, so that a change still takes effect after an interrupted run.
"""
from __future__ import annotations

from pathlib import Path

from ansible.module_utils.basic import AnsibleModule  # type: ignore[import-not-found]

ETC, STAMPS = Path("/etc/ceilometer"), Path("/var/cache/ceilometer-ha")
COMMON_INPUTS = ["ceilometer_ha.conf", "database_ca.pem"]
# Each unit's further files.
INPUTS = {"ceilometer-polling-ha": ["pipeline_ha.yaml", "host_key", "ceph", "ceph/*"],
          "ceilometer-collector-ha": ["collector/*"], "compute-ha": ["dashboard/*"],
          "compute-ha-decider": ["decider/*"]}
# A reload is enough for these, which spares the decider its startup period.
RELOADED = {"fence_devices.yaml", "nova_transport_url", "stop"}


def changed_files(unit: str, stamp: Path, nova_files: list[str]) -> set[str]:
    started = stamp.stat().st_mtime_ns if stamp.exists() else 0
    paths = [it for pattern in [*COMMON_INPUTS, *INPUTS.get(unit, [])] for it in ETC.glob(pattern)]
    # The agent's unit copies Nova's options only when it starts.
    if unit == "ceilometer-polling-ha":
        paths += [path for path in map(Path, nova_files) if path.exists()]
    return {it.name for it in paths if it.lstat().st_mtime_ns > started}


def main() -> None:
    module = AnsibleModule({"names": {"type": "list", "elements": "str", "required": True},
                            "nova_files": {"type": "list", "elements": "str", "default": []}})
    done = []

    def holds(question: str, unit: str) -> bool:
        return bool(module.run_command(["systemctl", question, unit])[0] == 0)

    def systemctl(*words: str) -> None:
        module.run_command(["systemctl", *words], check_rc=True)
        done.append(" ".join(words))

    STAMPS.mkdir(exist_ok=True)
    stamps = {unit: STAMPS / f"{unit}.started" for unit in module.params["names"]}
    if not all(it.exists() for it in stamps.values()):
        systemctl("daemon-reload")
    for unit, stamp in stamps.items():
        changed = changed_files(unit, stamp, module.params["nova_files"])
        if not holds("is-enabled", unit):
            systemctl("enable", unit)
        if changed - RELOADED or not holds("is-active", unit):
            systemctl("restart", unit)
        elif changed:
            systemctl("reload", unit)
        stamp.touch()
    module.exit_json(changed=bool(done), actions=done)


if __name__ == "__main__":
    main()
