"""Compares what each guest acknowledged with what is on its disk, and times its failovers."""
import itertools
import re
import time
from dataclasses import dataclass
from datetime import datetime

from .api import HOST, Client, Json
from .faults import FAULTS
from .layout import STORAGE, Lab, wait_for

# Keep these in step with guest/init.c.
JOURNAL_OFFSET = 64 << 20
SECTOR = 512
MAGIC = b"record "

CHUNK = 1 << 20
STALL_SECONDS = 5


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


def wait_for_writes(lab: Lab, servers: list[str]) -> None:
    """Waits for an acknowledgement from each. The first second is skipped, to let those from before a fault arrive."""
    since = time.time() + 1

    def has_written(server: str) -> bool:
        return any(ack.time > since for ack in read_acks(lab, server)[-1:])

    wait_for("the guests to write", lambda: all(map(has_written, servers)), period=2)


def images_of(lab: Lab, server: Json) -> list[tuple[str, str]]:
    """The pool and name of each RBD image with a readable journal. With --kolla, Nova's own disks are local."""
    client = Client()
    attached = server["os-extended-volumes:volumes_attached"]
    volumes = [client.get("block-storage", f"/volumes/{it['id']}")["volume"] for it in attached]
    root = [("vms", f"{server['id']}_disk")] if server["image"] and not lab.kolla.exists() else []
    return root + [("volumes", f"volume-{it['id']}") for it in volumes if not it["encrypted"]]


def read_journal(lab: Lab, pool: str, name: str) -> dict[int, str]:
    """The boot that wrote each record. The image is opened read-only, which takes no lock from the guest."""
    # Not at the top, because `install` has to run without them.
    import rados
    import rbd

    etc = lab.root(STORAGE) / "etc/ceph"
    journal: dict[int, str] = {}
    with (rados.Rados(conffile=str(etc / "ceph.conf"), conf={"keyring": str(etc / "keyring")}) as cluster,
          cluster.open_ioctx(pool) as context, rbd.Image(context, name, read_only=True) as image):
        for offset in range(0, image.size() - JOURNAL_OFFSET, CHUNK):
            chunk = image.read(JOURNAL_OFFSET + offset, CHUNK)
            found = {(offset + at) // SECTOR: chunk[at:at + SECTOR].split()[1].decode()
                     for at in range(0, CHUNK, SECTOR) if chunk.startswith(MAGIC, at)}
            if not found:
                break
            journal |= found
    return journal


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


def qemu_start(lab: Lab, server: Json, first: Ack) -> list[float]:
    """When libvirt started the QEMU that made this write, if its log still says so."""
    log = lab.root(first.node) / f"var/log/libvirt/qemu/{server['OS-EXT-SRV-ATTR:instance_name']}.log"
    stamps = re.findall(r"^(.*): starting up ", log.read_text(), re.MULTILINE) if log.exists() else []
    return [at for stamp in stamps if (at := datetime.fromisoformat(stamp).timestamp()) < first.time][-1:]


def describe_restart(lab: Lab, server: Json, old: list[Ack], first: Ack, events: list[Event]) -> list[str]:
    """The events between two boots, timed from the old node's latest fault, or else from its last write."""
    last = max((ack for ack in old if ack.time < first.time), key=lambda ack: ack.time)
    events = [it for it in events if old[0].time < it.time < first.time and it.subject in (last.node, server["id"])]
    repaired = max((it.time for it in events if it.action == "repair" and it.time < last.time), default=0.0)
    origin = max((it.time for it in events if it.action in FAULTS and it.time > repaired), default=last.time)
    steps = [(it.time, f"{it.action} (load {it.load})") for it in events if it.time >= origin]
    steps += [(at, f"QEMU starts on {first.node}") for at in qemu_start(lab, server, first)]
    steps += [(last.time, f"last write on {last.node}"), (first.time - first.uptime, "guest kernel starts"),
              (first.time, f"first write on {first.node}")]
    return [f"{last.node} -> {first.node}: no acknowledged write for {first.time - last.time:.1f} s",
            *(f"  {at - origin:+7.1f} s  {text}" for at, text in sorted(steps))]


def verify_server(lab: Lab, server: Json, events: list[Event]) -> bool:
    # In this order, every acknowledgement is older than the reading of the disk.
    acks = read_acks(lab, server["id"])
    journals = [read_journal(lab, pool, name) for pool, name in images_of(lab, server)]
    by_boot: dict[str, list[Ack]] = {}
    for ack in acks:
        by_boot.setdefault(ack.boot, []).append(ack)
    boots = list(by_boot.values())
    lost = {ack for ack in acks for journal in journals if journal.get(ack.sequence) != ack.boot}
    for old, new in itertools.combinations(boots, 2):
        lost |= forgotten(old, new)
    doubles = [problem for journal in journals or [{}] for problem in double_writes(boots, journal)]

    print(f"{server['name']} ({server['status']} on {server[HOST]}): {len(boots)} boots, {len(acks)} writes "
          f"acknowledged, {len(journals)} disks read, {len(lost)} lost, {len(doubles)} double writers")
    lines = [] if acks else ["FAILED: the guest has acknowledged nothing"]
    lines += [f"FAILED: {count} writes of boot {boot[0].boot} on {boot[0].node} are lost"
              for boot in boots if (count := len(lost.intersection(boot)))]
    lines += [f"FAILED: {problem}" for problem in doubles]
    for old, new in itertools.pairwise(boots):
        lines += describe_restart(lab, server, old, new[0], events)
    for boot in boots:
        lines += [f"stalled for {after.time - before.time:.1f} s on {after.node} at write {after.sequence}"
                  for before, after in itertools.pairwise(boot) if after.time - before.time > STALL_SECONDS]
    for line in lines:
        print(f"  {line}")
    return bool(acks) and not lost and not doubles


def verify(lab: Lab, names: list[str]) -> bool:
    results = [verify_server(lab, server, read_events(lab)) for server in Client().servers(names)]
    return bool(results) and all(results)
