"""Reads the journals that guest/init.c writes, from RBD images and from qcow2 files in the shared directory."""
import json
import os
import tempfile
from collections.abc import Callable
from pathlib import Path

from .api import SPARE, Client, Json
from .layout import STORAGE, Lab, run

# Keep these in step with guest/init.c.
JOURNAL_OFFSET = 64 << 20
SECTOR = 512
MAGIC = b"record "

CHUNK = 1 << 20

# The boot that wrote each record.
Journal = dict[int, str]


def parse(read: Callable[[int, int], bytes], size: int) -> Journal:
    """`read` takes an offset and a length."""
    journal: Journal = {}
    for offset in range(0, size - JOURNAL_OFFSET, CHUNK):
        chunk = read(JOURNAL_OFFSET + offset, CHUNK)
        found = {(offset + at) // SECTOR: chunk[at:at + SECTOR].split()[1].decode()
                 for at in range(0, CHUNK, SECTOR) if chunk.startswith(MAGIC, at)}
        if not found:
            break
        journal |= found
    return journal


def read_rbd(lab: Lab, pool: str, name: str) -> Journal | None:
    """The image is opened read-only, which takes no lock from the guest."""
    # Not at the top, because `install` has to run without them.
    import rados
    import rbd

    etc = lab.root(STORAGE) / "etc/ceph"
    try:
        with (rados.Rados(conffile=str(etc / "ceph.conf"), conf={"keyring": str(etc / "keyring")}) as cluster,
              cluster.open_ioctx(pool) as context, rbd.Image(context, name, read_only=True) as image):
            return parse(image.read, image.size())
    except rbd.ImageNotFound:
        return None


def read_qcow2(lab: Lab, path: Path) -> Journal | None:
    """The backing file is left out: its path is valid only on a node, and it ends before the journal."""
    if not path.exists():
        return None
    source = {"driver": "qcow2", "backing": None, "file": {"driver": "file", "filename": str(path)}}
    with tempfile.TemporaryDirectory(dir=lab.run) as directory:
        raw = Path(directory, "raw")
        run("qemu-img", "convert", "--force-share", "-O", "raw", f"json:{json.dumps(source)}", raw)
        with raw.open("rb") as file:
            return parse(lambda offset, length: os.pread(file.fileno(), length, offset), raw.stat().st_size)


def read_all(lab: Lab, client: Client, server: Json) -> dict[str, Journal | None]:
    """Each disk's journal, or None if the disk is gone. Leaves out encrypted, spare and --kolla's local disks."""
    journals: dict[str, Journal | None] = {}
    if server["image"] and lab.shared.exists():
        path = lab.shared / server["id"] / "disk"
        journals[str(path)] = read_qcow2(lab, path)
    elif server["image"] and not lab.kolla.exists():
        journals[f"vms/{server['id']}_disk"] = read_rbd(lab, "vms", f"{server['id']}_disk")
    for attached in server["os-extended-volumes:volumes_attached"]:
        volume = client.get("block-storage", f"/volumes/{attached['id']}")["volume"]
        if not volume["encrypted"] and volume["name"] != SPARE:
            journals[f"volumes/volume-{attached['id']}"] = read_rbd(lab, "volumes", f"volume-{attached['id']}")
    return journals
