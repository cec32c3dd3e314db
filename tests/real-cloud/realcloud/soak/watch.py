"""Records Nova's view of the cloud and the product's claims while an episode runs.

Nova's state comes from its database, which costs far less than its API, and works while the API is down.
"""
import contextlib
import time
from dataclasses import dataclass

from .. import machines, product
from ..api import Json
from ..layout import CONTROL_PLANE, Failed, Lab
from .timeline import Timeline

QUERY = """
SELECT 'service', host, forced_down, disabled, last_seen_up > utc_timestamp() - INTERVAL 25 SECOND
    FROM services WHERE topic = 'compute' AND NOT deleted;
SELECT 'server', uuid, display_name, host, vm_state, task_state FROM instances WHERE NOT deleted;
SELECT 'migration', m.id, m.uuid, instance_uuid, migration_type, source_compute, dest_compute, status
    FROM migrations m JOIN instances i ON i.uuid = instance_uuid WHERE NOT i.deleted ORDER BY m.id
"""


@dataclass(frozen=True)
class Service:
    is_forced_down: bool
    is_disabled: bool
    reports: bool

    @property
    def is_in_service(self) -> bool:
        return self.reports and not self.is_forced_down and not self.is_disabled

    def __str__(self) -> str:
        flags = {"forced down": self.is_forced_down, "disabled": self.is_disabled, "not reporting": not self.reports}
        return ", ".join(name for name, is_set in flags.items() if is_set) or "in service"


@dataclass(frozen=True)
class Server:
    name: str
    host: str
    state: str
    task: str | None

    def __str__(self) -> str:
        return f"{self.name} is {self.state} on {self.host}" + (f", {self.task}" if self.task else "")


@dataclass(frozen=True)
class Migration:
    uuid: str
    server: str
    kind: str
    source: str
    destination: str | None
    status: str

    def __str__(self) -> str:
        return f"{self.kind} from {self.source} to {self.destination or 'no host'} is {self.status}"


@dataclass(frozen=True)
class NovaState:
    time: float
    services: dict[str, Service]
    servers: dict[str, Server]
    migrations: dict[int, Migration]

    def describe(self) -> set[str]:
        return {*(f"{host} is {service}" for host, service in self.services.items()),
                *map(str, self.servers.values()),
                *(f"migration {number} of {self.name_of(migration.server)}: {migration}"
                  for number, migration in self.migrations.items())}

    def name_of(self, server: str) -> str:
        return self.servers[server].name if server in self.servers else server


@dataclass(frozen=True)
class Claim:
    """The product has called an instance or a host recovered."""
    time: float
    incident: int
    # An instance's ID or a host's name.
    subject: str


@dataclass(frozen=True)
class CrashNotice:
    """What the product has told operators about a crashed guest. A crash opens no incident."""
    time: float
    host: str
    message: str


def query_product_database(lab: Lab, query: str) -> str:
    """Asks the first server that answers. On converged nodes, any of them may be off."""
    command = ["timeout", "5", "mariadb", "-N", "ceilometer", "-e", query]
    *servers, last_server = lab.database_hosts
    for server in servers:
        with contextlib.suppress(Failed):
            return machines.run_on(lab, server, *command)
    return machines.run_on(lab, last_server, *command)


def read_crash_notices(lab: Lab, since: float) -> list[CrashNotice]:
    since_micros = round(since * 1e6)
    query = f"SELECT recorded_at, host, message FROM ha_journal WHERE kind = 'crash' AND recorded_at > {since_micros}"
    rows = [row.split("\t") for row in query_product_database(lab, query).splitlines()]
    return [CrashNotice(int(microseconds) / 1e6, host, message) for microseconds, host, message in rows]


def unless_null(value: str) -> str | None:
    return None if value == "NULL" else value


def read_nova(lab: Lab) -> NovaState:
    rows = machines.run_on(lab, CONTROL_PLANE, "timeout", "5", "mariadb", "-N", "nova", "-e", QUERY)
    state = NovaState(time.time(), {}, {}, {})
    for row in rows.splitlines():
        match row.split("\t"):
            case ["service", host, forced_down, disabled, reports]:
                state.services[host] = Service(forced_down == "1", disabled == "1", reports == "1")
            case ["server", uuid, name, host, vm_state, task]:
                state.servers[uuid] = Server(name, host, vm_state, unless_null(task))
            case ["migration", number, uuid, server, kind, source, destination, status]:
                state.migrations[int(number)] = Migration(uuid, server, kind, source, unless_null(destination), status)
    return state


class Watch:
    def __init__(self, lab: Lab, timeline: Timeline) -> None:
        self.lab = lab
        self.timeline = timeline
        self.history = [read_nova(lab)]
        self.began = time.time()
        self.leader: str | None = None
        # The incidents that were open at some time during the episode, as last read.
        self.incidents: dict[int, Json] = {}
        self.incidents_read_at = 0.0
        self.claims: set[Claim] = set()
        # When each current need was first seen, by incident and code.
        self.needs_since: dict[tuple[int, str], float] = {}

    @property
    def nova(self) -> NovaState:
        return self.history[-1]

    @property
    def open_incidents(self) -> list[Json]:
        return [incident for incident in self.incidents.values() if not incident["closed_at"]]

    def poll_nova(self) -> None:
        # The database may be one of the episode's outages.
        with contextlib.suppress(Failed):
            state = read_nova(self.lab)
            changes = sorted(state.describe() - self.nova.describe())
            changes += [f"{server.name} is deleted" for uuid, server in self.nova.servers.items()
                        if uuid not in state.servers]
            for change in changes:
                self.timeline.add("nova", change, is_shown=False)
            self.history.append(state)

    def poll_product(self) -> None:
        asked_at = time.time()
        listing = product.query(self.lab, "incidents", f"--since={asked_at - self.began + 1:.0f}s")
        if "incidents" not in listing:
            return
        self.leader = next((decider["host"] for decider in listing["deciders"] if decider["is_leader"]), self.leader)
        for incident in listing["incidents"]:
            if incident["state"] != self.incidents.get(incident["id"], {}).get("state"):
                self.timeline.add("incident", f"{incident['id']} of {incident['host']} is {incident['state']}")
            self.note_claims(incident)
        self.incidents = self.incidents | {incident["id"]: incident for incident in listing["incidents"]}
        needs = {(incident["id"], need["code"]) for incident in self.open_incidents for need in incident["needs"]}
        for number, code in sorted(needs - self.needs_since.keys()):
            self.timeline.add("incident", f"{number} has the need {code}")
        self.needs_since = {need: self.needs_since.get(need, asked_at) for need in needs}
        self.incidents_read_at = asked_at

    def note_claims(self, incident: Json) -> None:
        for instance in incident["instances"]:
            if instance["state"] == "recovered":
                self.claims.add(Claim(product.seconds_of(instance["since"]), incident["id"], instance["id"]))
        if incident["state"] == "recovered":
            self.claims.add(Claim(product.seconds_of(incident["closed_at"]), incident["id"], incident["host"]))
