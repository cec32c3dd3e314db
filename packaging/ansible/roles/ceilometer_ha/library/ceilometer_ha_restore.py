#!/usr/bin/python
"""Removes the boot safeguards that the role has installed, and nothing else."""
from __future__ import annotations

import re
from pathlib import Path

from ansible.module_utils.basic import AnsibleModule  # type: ignore[import-not-found]

RULES = Path("/etc/tmpfiles.d/ceilometer-polling-ha.conf")
GUESTS_FILES = [Path("/etc/default/libvirt-guests"), Path("/etc/sysconfig/libvirt-guests")]
BLOCK = re.compile(rb"^# BEGIN ceilometer-ha\n.*?^# END ceilometer-ha\n", re.MULTILINE | re.DOTALL)
UNITS = Path("/etc/systemd/system")
HEADER = b"# Managed by ceilometer-ha's playbook."


def allow_autostart() -> list[Path]:
    """Returns the files that it has changed."""
    changed = [RULES] if RULES.exists() else []
    RULES.unlink(missing_ok=True)
    for path in GUESTS_FILES:
        rest, count = BLOCK.subn(b"", path.read_bytes() if path.exists() else b"")
        if count == 0:
            continue
        changed.append(path)
        if rest:
            path.write_bytes(rest)
        else:
            path.unlink()
    return changed


def remove_mount_dependency(module: AnsibleModule) -> list[Path]:
    """Returns the files that it has removed."""
    drop_ins = [it for it in UNITS.glob("*.d/ceilometer-ha.conf") if it.read_bytes().startswith(HEADER)]
    for path in drop_ins:
        path.unlink()
        if not any(path.parent.iterdir()):
            path.parent.rmdir()
    if drop_ins:
        module.run_command(["systemctl", "daemon-reload"], check_rc=True)
    return drop_ins


def main() -> None:
    module = AnsibleModule({"autostart": {"type": "bool", "default": True}, "mount": {"type": "bool", "default": True}})
    changed = allow_autostart() if module.params["autostart"] else []
    changed += remove_mount_dependency(module) if module.params["mount"] else []
    module.exit_json(changed=bool(changed), files=[str(it) for it in changed])


if __name__ == "__main__":
    main()
