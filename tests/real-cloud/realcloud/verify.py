"""Judges each guest as its tenant would, by its disks and its answers to pings, and times its failovers."""
import itertools
import re
import time
from dataclasses import dataclass
from datetime import datetime

from . import journals, pinger, resources
from .api import HOST, Client, Json
from .faults import FAULTS
from .layout import Lab, wait_for

STALL_SECONDS = 5
# A guest writes before Nova has finished its move, and before Neutron's agent has wired its port.
SETTLE_SECONDS = 60
# Whether a guest should run after each of these requests by its owner.
RUNS_AFTER = {"create": True, "start": True, "reboot": True, "unpause": True, "resume": True, "unshelve": True,
              "stop": False, "pause": False, "suspend": False, "shelve": False}


@dataclass(frozen=True)
class Ack:
    time: float
    node: str
    boot: str
    sequence: int
    uptime: float


@dataclass(frozen=True)
class Event:
    time: float
    action: str
    subject: str
    load: float


@dataclass(frozen=True)
class DiskVerdict:
    summary: str
    problems: list[str]


def read_events(lab: Lab) -> list[Event]:
    lines = lab.events.read_text().splitlines() if lab.events.exists() else []
    return [Event(float(at), action, subject, float(load)) for at, action, subject, load in map(str.split, lines)]


def read_acks(lab: Lab, server: str) -> list[Ack]:
    """Each acknowledgement once, in the order of arrival."""
    acks: dict[tuple[str, str], Ack] = {}
    path = lab.acks / server
    for line in path.read_text().split("\n")[:-1] if path.exists() else []:
        match line.split():
            case [at, node, "ack", boot, sequence, uptime]:
                acks.setdefault((boot, sequence), Ack(float(at), node, boot, int(sequence), float(uptime)))
    return list(acks.values())


def last_write(lab: Lab, server: str) -> float:
    """The time of the latest acknowledgement among the last lines of the console, or else 0."""
    path = lab.acks / server
    if not path.exists():
        return 0
    with path.open("rb") as file:
        file.seek(max(path.stat().st_size - 2048, 0))
        times = re.findall(rb"\n(\S+) \S+ ack ", file.read())
    return float(times[-1]) if times else 0


def group_by_boot(acks: list[Ack]) -> list[list[Ack]]:
    by_boot: dict[str, list[Ack]] = {}
    for ack in acks:
        by_boot.setdefault(ack.boot, []).append(ack)
    return list(by_boot.values())


def wait_for_writes(lab: Lab, servers: list[str]) -> None:
    """Waits for an acknowledgement from each. The first second is skipped, to let those from before a fault arrive."""
    since = time.time() + 1
    wait_for("the guests to write", lambda: all(last_write(lab, server) > since for server in servers), period=2)


def should_run(client: Client, server: Json) -> bool:
    """Only the owner's requests count, because Nova also records a stop for a guest that has crashed."""
    newest_first = client.actions(server["id"])
    wishes = (RUNS_AFTER[action["action"]] for action in newest_first
              if action["user_id"] == server["user_id"] and action["action"] in RUNS_AFTER)
    return server["status"] == "ACTIVE" or next(wishes, True)


def answers_of(lab: Lab, client: Client, server: Json) -> list[float] | None:
    """The times of the guest's answers to pings, or None if it has no port. It raises only its first interface."""
    ports = resources.ports_of(client, server)
    return sorted(at for port in ports for at in pinger.read_answers(lab, port["mac_address"])) if ports else None


def usability_problems(lab: Lab, client: Client, server: Json, since: float) -> list[str]:
    problems = resources.problems(client, server)
    answers = answers_of(lab, client, server)
    if answers is not None and max(answers, default=0) < since and should_run(client, server):
        problems.append(f"the guest has not answered pings for {time.time() - answers[-1]:.1f} s" if answers
                        else "the guest has never answered a ping")
    return problems


def settle(lab: Lab, client: Client, server_id: str) -> tuple[Json, list[str]]:
    """Returns the instance once it is usable and has answered a new ping, or else with its lasting problems."""
    since = time.time()
    while True:
        server = client.get("compute", f"/servers/{server_id}")["server"]
        problems = usability_problems(lab, client, server, since)
        if not problems or time.time() > since + SETTLE_SECONDS:
            return server, problems
        time.sleep(3)


def forgotten(old: list[Ack], new: list[Ack]) -> set[Ack]:
    """The earlier boot's writes that the later one did not find, as on a disk that was rebuilt from the image."""
    return {ack for ack in old if ack.time < new[0].time and ack.sequence >= new[0].sequence}


def double_writes(boots: list[list[Ack]], journal: dict[int, str]) -> list[str]:
    """Evidence that a boot wrote after a later one had begun: on the consoles, or on the disk alone."""
    problems = []
    for old, new in itertools.combinations(boots, 2):
        late = sum(ack.time > new[0].time for ack in old)
        intruding = sum(boot == old[0].boot and sequence >= new[0].sequence for sequence, boot in journal.items())
        if late or (intruding and not forgotten(old, new)):
            problems.append(f"after boot {new[0].boot} had begun on {new[0].node}, boot {old[0].boot} on {old[0].node} "
                            f"acknowledged {late} writes and left {intruding} records")
    return problems


def judge_disks(acks: list[Ack], found: dict[str, journals.Journal | None]) -> DiskVerdict:
    disks = [journal for journal in found.values() if journal is not None]
    boots = group_by_boot(acks)
    lost = {ack for ack in acks for journal in disks if journal.get(ack.sequence) != ack.boot}
    for old, new in itertools.combinations(boots, 2):
        lost |= forgotten(old, new)
    doubles = [problem for journal in disks or [{}] for problem in double_writes(boots, journal)]
    problems = [f"the disk {name} is gone" for name, journal in found.items() if journal is None]
    problems += [f"{count} writes of boot {boot[0].boot} on {boot[0].node} are lost"
                 for boot in boots if (count := len(lost.intersection(boot)))]
    return DiskVerdict(f"{len(disks)} disks read, {len(lost)} lost, {len(doubles)} double writers", problems + doubles)


def qemu_start(lab: Lab, server: Json, first: Ack) -> list[float]:
    """When libvirt started the QEMU that made this write, if its log still says so."""
    log = lab.root(first.node) / f"var/log/libvirt/qemu/{server['OS-EXT-SRV-ATTR:instance_name']}.log"
    stamps = re.findall(r"^(.*): starting up ", log.read_text(), re.MULTILINE) if log.exists() else []
    return [at for stamp in stamps if (at := datetime.fromisoformat(stamp).timestamp()) < first.time][-1:]


def outages(lab: Lab, name: str) -> list[tuple[float, float]]:
    """For each restart of a guest, the times of its last write and of its new QEMU's start."""
    [server] = Client().servers([name])
    boots = group_by_boot(read_acks(lab, server["id"]))
    return [(old[-1].time, qemu_start(lab, server, new[0])[0]) for old, new in itertools.pairwise(boots)]


def describe_restart(lab: Lab, server: Json, old: list[Ack], new: list[Ack], events: list[Event],
                     answers: list[float]) -> list[str]:
    """The events between two boots, timed from the old node's latest fault, or else from its last write."""
    first = new[0]
    last = max((ack for ack in old if ack.time < first.time), key=lambda ack: ack.time)
    events = [it for it in events if old[0].time < it.time < first.time and it.subject in (last.node, server["id"])]
    repaired = max((it.time for it in events if it.action == "repair" and it.time < last.time), default=0.0)
    origin = max((it.time for it in events if it.action in FAULTS and it.time > repaired), default=last.time)
    steps = [(it.time, f"{it.action} (load {it.load})") for it in events if it.time >= origin]
    steps += [(at, f"QEMU starts on {first.node}") for at in qemu_start(lab, server, first)]
    steps += [(last.time, f"last write on {last.node}"), (first.time - first.uptime, "guest kernel starts"),
              (first.time, f"first write on {first.node}")]
    steps += [(at, "first answer to a ping") for at in answers if first.time - first.uptime < at < new[-1].time][:1]
    return [f"{last.node} -> {first.node}: no acknowledged write for {first.time - last.time:.1f} s",
            *(f"  {at - origin:+7.1f} s  {text}" for at, text in sorted(steps))]


def verify_server(lab: Lab, client: Client, server_id: str) -> bool:
    server, problems = settle(lab, client, server_id)
    answers = answers_of(lab, client, server) or []
    # In this order, every acknowledgement is older than the reading of the disk.
    acks = read_acks(lab, server_id)
    disks = judge_disks(acks, journals.read_all(lab, client, server))
    boots = group_by_boot(acks)

    print(f"{server['name']} ({server['status']} on {server[HOST]}): {len(boots)} boots, {len(acks)} writes "
          f"acknowledged, {disks.summary}")
    if not acks:
        problems.append("the guest has acknowledged nothing")
    problems += disks.problems
    lines = [f"FAILED: {problem}" for problem in problems]
    for old, new in itertools.pairwise(boots):
        lines += describe_restart(lab, server, old, new, read_events(lab), answers)
    lines += [f"no answer to pings for {after - before:.1f} s"
              for before, after in itertools.pairwise(answers) if after - before > STALL_SECONDS]
    for boot in boots:
        lines += [f"stalled for {after.time - before.time:.1f} s on {after.node} at write {after.sequence}"
                  for before, after in itertools.pairwise(boot) if after.time - before.time > STALL_SECONDS]
    for line in lines:
        print(f"  {line}")
    return not problems


def verify(lab: Lab, names: list[str]) -> bool:
    client = Client()
    results = [verify_server(lab, client, server["id"]) for server in client.servers(names)]
    return bool(results) and all(results)
