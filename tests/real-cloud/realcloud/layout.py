"""The lab's machines, addresses and directories, and helpers that every module needs."""
import os
import subprocess
import sys
import time
import uuid
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

SOURCE = Path(__file__).resolve().parent.parent
PROJECT = SOURCE.parents[1]
INSTALLED = PROJECT / "target/openstack"
DOMAIN = "lab.example"

RACK, STORAGE = "rack", "ceph-1"
CONTROLLERS = ["ctl-1", "ctl-2"]
CONTROL_PLANE = CONTROLLERS[0]
NODES = ["node-1", "node-2", "node-3"]
MACHINES = [STORAGE, *CONTROLLERS, *NODES]

# Documentation ranges, which exist only inside the lab's namespaces. No machine has a default route.
PREFIXES = {"mgmt": "192.0.2", "storage": "198.51.100", "bmc": "203.0.113"}
NETWORKS = [*PREFIXES, "tenant"]
NUMBERS = {RACK: 1, STORAGE: 10, "ctl-1": 11, "ctl-2": 12, "node-1": 21, "node-2": 22, "node-3": 23}

SERVICE_UID = 64100
DECIDER_GID = 64102
TIMEOUT_SECONDS = 600


class Failed(Exception):
    """An error that is printed without a traceback."""


def networks_of(machine: str) -> list[str]:
    if machine in NODES:
        return ["mgmt", "storage", "tenant"]
    return ["mgmt", "storage", "bmc"] if machine in CONTROLLERS else ["storage"]


def address(machine: str, network: str = "mgmt") -> str:
    """For a node on the network `bmc`, this is its BMC's address."""
    return f"{PREFIXES[network]}.{NUMBERS[machine]}"


def stable_uuid(name: str) -> uuid.UUID:
    return uuid.uuid5(uuid.NAMESPACE_DNS, f"{name}.{DOMAIN}")


class Lab:
    """The paths of one lab's state, and of the installation that all labs share."""

    def __init__(self, directory: Path) -> None:
        self.dir = directory.resolve()
        self.venv = INSTALLED / "venv"
        self.image = INSTALLED / "guest.raw"
        self.schemas = INSTALLED / "schemas"
        self.masakari = INSTALLED / "masakari"
        self.run = self.dir / "run"
        # Stands for /etc/kolla of the deployment host, and exists only with --kolla.
        self.kolla = self.run / "kolla"
        # Exists only with --converged.
        self.converged = self.run / "converged"
        # Exists only with --ovn.
        self.ovn = self.run / "ovn"
        # Exists only with --for-soak.
        self.for_soak = self.run / "for-soak"
        # Exists only with --shared-directory. The agent reads the server's name from this path.
        self.shared = self.run / "filer:/nova"
        # Lists the machines with a member of the message broker.
        self.brokers = self.run / "brokers"
        self.acks = self.run / "acks"
        self.answers = self.run / "answers"
        self.events = self.run / "events.log"
        self.notifications = self.run / "notifications.log"

    @property
    def controllers(self) -> list[str]:
        """The machines with a collector, an observer and a decider."""
        return NODES if self.converged.exists() else CONTROLLERS

    @property
    def ceph_hosts(self) -> list[str]:
        """The machines with a monitor and an OSD."""
        return NODES if self.converged.exists() else [STORAGE]

    @property
    def database_hosts(self) -> list[str]:
        """The machines with the product's database, in the order in which its daemons try them."""
        return NODES if self.converged.exists() else [CONTROL_PLANE]

    @property
    def broker_hosts(self) -> list[str]:
        return self.brokers.read_text().split()

    def root(self, machine: str) -> Path:
        """The machine's local disk, which survives its power cycles."""
        return self.run / machine

    def command(self, *arguments: str) -> list[str]:
        return ["/usr/bin/python3", str(SOURCE / "lab"), str(self.dir), *arguments]

    def environment(self) -> dict[str, str]:
        """Nothing is inherited, so that a proxy setting, for example, stays outside."""
        return {"PATH": f"/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin:{self.venv}/bin", "LANG": "C.UTF-8",
                "HOME": "/var/lib", "TMPDIR": "/var/tmp", "PYTHONWARNINGS": "ignore", "USER": "root"}

    def record(self, action: str, subject: str) -> None:
        """Adds a line to the timeline that `verify` reads."""
        with self.events.open("a") as file:
            print(f"{time.time():.3f} {action} {subject} {os.getloadavg()[0]:.1f}", file=file)


def run(*command: str | Path, cwd: Path | None = None, stdin: str = "", env: dict[str, str] | None = None) -> str:
    result = subprocess.run(command, cwd=cwd, input=stdin, env=env, capture_output=True, text=True, errors="replace")
    if result.returncode:
        raise Failed(f"{' '.join(map(str, command))} failed:\n{(result.stdout + result.stderr)[-3000:]}")
    return result.stdout


def write(path: Path, text: str, mode: int = 0o644) -> None:
    """Replaces the file atomically."""
    path.parent.mkdir(parents=True, exist_ok=True)
    draft = path.with_name(f".{path.name}.new")
    draft.write_text(text)
    draft.chmod(mode)
    draft.replace(path)


def wait_for(what: str, is_ready: Callable[[], object], period: float = 1.0, timeout: float = TIMEOUT_SECONDS) -> None:
    deadline = time.monotonic() + timeout
    while True:
        problem = ""
        try:
            if is_ready():
                return
        except (OSError, Failed) as error:
            problem = f": {error}"
        if time.monotonic() > deadline:
            raise Failed(f"timed out waiting for {what}{problem}")
        time.sleep(period)


@contextmanager
def timed(what: str) -> Iterator[None]:
    start = time.monotonic()
    yield
    print(f"{what}: {time.monotonic() - start:.0f} s (load {os.getloadavg()[0]:.1f})", file=sys.stderr, flush=True)
