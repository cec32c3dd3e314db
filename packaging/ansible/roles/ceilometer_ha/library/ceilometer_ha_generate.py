#!/usr/bin/python
"""Runs a command whose last argument is a file with secret text. The file exists only in memory, and only meanwhile."""
from __future__ import annotations

import base64
import tempfile
from pathlib import Path

from ansible.module_utils.basic import AnsibleModule  # type: ignore[import-not-found]


def main() -> None:
    module = AnsibleModule({
        "words": {"type": "list", "elements": "str", "required": True},
        # Base64, so that Ansible neither parses the text as JSON nor changes its encoding.
        "input": {"required": True, "no_log": True},
        # The task reports a change if one of these files changes.
        "writes": {"type": "list", "elements": "path", "default": []},
    })
    before = [module.sha256(it) for it in module.params["writes"]]
    with tempfile.TemporaryDirectory(prefix="ceilometer-ha-", dir="/run") as directory:
        path = Path(directory, "input")
        path.touch(0o600)
        path.write_bytes(base64.b64decode(module.params["input"]))
        code, output, errors = module.run_command([*module.params["words"], str(path)], expand_user_and_vars=False)
    changed = before != [module.sha256(it) for it in module.params["writes"]]
    module.exit_json(changed=changed, failed=code != 0, rc=code, msg=errors.strip(), output=output.splitlines())


if __name__ == "__main__":
    main()
