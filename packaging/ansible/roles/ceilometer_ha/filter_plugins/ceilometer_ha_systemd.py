"""Writes values for systemd's files."""
from __future__ import annotations

from typing import Any


def systemd_path(path: str) -> str:
    """Returns a path as one word of a unit or of tmpfiles.d."""
    word = path.replace("%", "%%")
    return f'"{word}"' if " " in word else word


class FilterModule:
    def filters(self) -> dict[str, Any]:
        return {"ceilometer_ha_systemd_path": systemd_path}
