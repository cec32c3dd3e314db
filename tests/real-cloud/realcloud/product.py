"""Asks the product through `compute-ha` on the first controller."""
import json
import subprocess
from collections.abc import Collection
from datetime import datetime, timezone

from . import machines
from .api import Json
from .layout import CONTROL_PLANE, Lab, wait_for


def query(lab: Lab, *words: str) -> Json:
    """The JSON output of compute-ha, whatever its exit code. It is empty if there is none within 20 s."""
    command = [*machines.enter(lab, CONTROL_PLANE), "timeout", "20", "compute-ha", *words, "--format=json"]
    return dict(json.loads(subprocess.run(command, env=lab.environment(), capture_output=True).stdout or "{}"))


def wait_for_gates(lab: Lab, node: str, ignored: Collection[str] = ()) -> None:
    def are_open() -> bool:
        assessment = query(lab, "explain", node).get("assessment", {})
        if assessment.get("verdict") != "healthy":
            return False
        return all(gate["is_open"] or gate["gate"] in ignored for gate in assessment["gates"])

    wait_for(f"the gates of {node}", are_open, period=2)


def seconds_of(text: str) -> float:
    """Reads a time of the product or of Nova. Both are in UTC."""
    return datetime.fromisoformat(text).replace(tzinfo=timezone.utc).timestamp()
