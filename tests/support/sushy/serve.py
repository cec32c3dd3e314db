"""Runs sushy-tools' Redfish emulator with a power state that a script controls.

Usage: serve.py DIRECTORY PORT UUID USERNAME PASSWORD
"""

import json
import subprocess
import sys
from pathlib import Path

import bcrypt
from sushy_tools.emulator import main
from sushy_tools.emulator.resources.systems.fakedriver import FakeDriver

directory = Path(sys.argv[1])
port, uuid, username, password = sys.argv[2:]


def control(*arguments: str) -> str:
    return subprocess.check_output([directory / "control", *arguments], text=True)


def get_power_state(_driver: FakeDriver, _identity: str) -> str:
    return "On" if control("get", "power").strip() == "power:1" else "Off"


def set_power_state(_driver: FakeDriver, _identity: str, state: str) -> None:
    control("set", "power", {"On": "1", "ForceOff": "0"}[state])


@main.app.after_request
def add_boot_progress(response):
    """The emulator has no BootProgress of its own."""
    progress, body = directory / "progress", response.get_json(silent=True)
    if progress.exists() and body and "PowerState" in body:
        response.set_data(json.dumps(body | {"BootProgress": {"LastState": progress.read_text()}}))
    return response


# The stock driver applies changes after a random delay of up to 11 s.
FakeDriver.get_power_state = get_power_state
FakeDriver.set_power_state = set_power_state

digest = bcrypt.hashpw(password.encode(), bcrypt.gensalt(rounds=4)).decode()
(directory / "users").write_text(f"{username}:{digest}\n")
main.app.configure(
    extra_config={
        "SUSHY_EMULATOR_AUTH_FILE": str(directory / "users"),
        "SUSHY_EMULATOR_STATE_DIR": str(directory / "state"),
        "SUSHY_EMULATOR_FAKE_DRIVER": True,
        "SUSHY_EMULATOR_FAKE_SYSTEMS": [{"uuid": uuid, "name": "host", "nics": []}],
    }
)
certificate = (str(directory / "cert.pem"), str(directory / "key.pem"))
main.app.run(host="127.0.0.1", port=int(port), ssl_context=certificate)
