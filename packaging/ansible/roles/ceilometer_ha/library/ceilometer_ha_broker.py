#!/usr/bin/python
"""Creates, repairs or deletes the RabbitMQ user that purges the compute hosts' queues."""
from __future__ import annotations

import json
from typing import Any

from ansible.module_utils.basic import AnsibleModule  # type: ignore[import-not-found]

QUEUES = r"^compute(-alt)?\."
# These releases of RabbitMQ let only a user that may configure a queue look for it.
NEED_CONFIGURE = {"4.2.6", "4.3.0"}


def permissions(version: str) -> dict[str, str]:
    """A purge needs `read`, which also lets the user read the requests for compute hosts, with their tokens."""
    return {"configure": QUEUES if version in NEED_CONFIGURE else "^$", "write": "^$", "read": QUEUES}


class Account:
    """Passwords go to rabbitmqctl's standard input, because every user of the host can read its arguments."""

    def __init__(self, module: AnsibleModule) -> None:
        self.module = module
        self.user: str = module.params["user"]
        self.changes: list[str] = []

    def run(self, *words: str, password: str | None = None) -> tuple[int, str, str]:
        code, output, errors = self.module.run_command(
            [*self.module.params["rabbitmqctl"], *words], data=password, expand_user_and_vars=False)
        return code, output, errors

    def require(self, *words: str, password: str | None = None) -> str:
        code, output, errors = self.run(*words, password=password)
        if code != 0:
            self.module.fail_json(msg=f"`rabbitmqctl {words[0]}` failed: {(errors or output).strip()}",
                                  changed=bool(self.changes))
        return output

    def rows(self, *words: str) -> list[dict[str, Any]]:
        return list(json.loads(self.require(*words, "--quiet", "--formatter=json") or "[]"))

    def change(self, *words: str, password: str | None = None) -> None:
        self.require(*words, password=password)
        self.changes.append(words[0])

    def find(self) -> dict[str, Any] | None:
        return next((row for row in self.rows("list_users") if row["user"] == self.user), None)

    def delete(self) -> None:
        if self.find():
            self.change("delete_user", self.user)

    def ensure(self, password: str, vhosts: list[str]) -> None:
        found = self.find()
        if not found:
            self.change("add_user", self.user, password=password)
        elif self.run("authenticate_user", self.user, password=password)[0] != 0:
            self.change("change_password", self.user, password=password)
        if found and found["tags"]:
            self.change("set_user_tags", self.user)
        granted = {row.pop("vhost"): row for row in self.rows("list_user_permissions", self.user)}
        wanted = permissions(self.require("version", "--quiet").strip())
        for vhost in vhosts:
            if granted.get(vhost) != wanted:
                self.change("set_permissions", f"--vhost={vhost}", self.user, *wanted.values())
        for vhost in granted.keys() - vhosts:
            self.change("clear_permissions", f"--vhost={vhost}", self.user)


def main() -> None:
    module = AnsibleModule({
        "rabbitmqctl": {"type": "list", "elements": "str", "required": True},
        "user": {"required": True},
        "password": {"no_log": True},
        "vhosts": {"type": "list", "elements": "str"},
        "state": {"choices": ["present", "absent"], "required": True},
    }, required_if=[("state", "present", ["password", "vhosts"])])
    account = Account(module)
    if module.params["state"] == "present":
        account.ensure(module.params["password"], module.params["vhosts"])
    else:
        account.delete()
    module.exit_json(changed=bool(account.changes), changes=account.changes, is_done=True)


if __name__ == "__main__":
    main()
