#!/usr/bin/python
"""Fails if one of Nova's services on this controller sends no service tokens. It changes nothing."""
from __future__ import annotations

from pathlib import Path

from ansible.module_utils.basic import AnsibleModule  # type: ignore[import-not-found]
from ansible.module_utils.ceilometer_ha_nova import (  # type: ignore[import-not-found]
    UnknownConfiguration,
    nova_files,
    read_options,
    service_token_obstacles,
)


def main() -> None:
    module = AnsibleModule({"directories": {"type": "list", "elements": "path", "required": True}},
                           supports_check_mode=True)
    obstacles = []
    for directory in module.params["directories"]:
        # The service may run on other hosts.
        if not Path(directory, "nova.conf").exists():
            continue
        patterns = [f"{directory}/nova.conf", f"{directory}/nova.conf.d/*.conf"]
        try:
            obstacles += service_token_obstacles(read_options([], patterns), nova_files([], patterns))
        except UnknownConfiguration as error:
            obstacles.append(f"Nova's configuration is unknown: {error}")
    if obstacles:
        module.fail_json(msg=f"{'; also, '.join(obstacles)}; or stay in observe mode")
    module.exit_json(changed=False)


if __name__ == "__main__":
    main()
