"""Builds the decider's Ceph login from a keyring and a cluster's configuration."""
from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Any

USER = "client.compute-ha"


def monitors(configurations: Sequence[str]) -> list[str]:
    """Returns the different values of mon_host. In each configuration, the last one counts."""
    found = [re.findall(r"^[ \t]*mon[ _-]host[ \t]*=([^#\n]*)", it, re.MULTILINE)[-1:] for it in configurations]
    values = (re.sub(r"\s;.*", "", value).strip().strip("\"'") for last in found for value in last)
    return sorted({it for it in values if it})


def ceph_login(keyring: str, mon_host: str) -> str:
    """Returns the text of ceph_login.conf. The error never quotes the keyring."""
    users = re.findall(r"^\s*\[(.*)\]", keyring.lstrip("\ufeff"), re.MULTILINE)
    keys = re.findall(r"^\s*key\s*=\s*([A-Za-z0-9+/=]+)\s*$", keyring, re.MULTILINE)
    if users != [USER] or len(keys) != 1:
        raise ValueError(f"ceilometer_ha_ceph_keyring must hold the key of {USER} and no other")
    return f"# Managed by Ansible.\n[{USER}]\nmon_host = {mon_host}\nkey = {keys[0]}\n"


class FilterModule:
    def filters(self) -> dict[str, Any]:
        return {f"ceilometer_ha_{it.__name__}": it for it in (monitors, ceph_login)}
