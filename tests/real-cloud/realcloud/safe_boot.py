"""What the playbook puts on a node to make its boot safe, and what systemd would do with it."""
from collections.abc import Collection
from pathlib import Path

from . import share
from .layout import NODES, PROJECT, Lab, run, write

# Below /etc.
TMPFILES = "tmpfiles.d/ceilometer-polling-ha.conf"
DROP_IN = "systemd/system/nova-compute.service.d/ceilometer-ha.conf"
MOUNT_UNIT = "var-lib-nova-instances.mount"
PARTS = {"autostart-removal": "a boot leaves libvirt's autostart flags",
         "mount-dependency": "nova-compute runs without the shared directory"}


def configure(lab: Lab, left_out: Collection[str]) -> None:
    for node in NODES:
        etc = lab.root(node) / "etc"
        # These hide the real machine's files, and let a test add its own while the node runs.
        for name in TMPFILES, DROP_IN:
            (etc / name).parent.mkdir(parents=True, exist_ok=True)
        rules = "" if "autostart-removal" in left_out else (PROJECT / "packaging" / TMPFILES).read_text()
        write(etc / TMPFILES, rules)
        if lab.shared.exists() and "mount-dependency" not in left_out:
            write(etc / DROP_IN,
                  f"[Unit]\nRequiresMountsFor={share.MOUNT_POINT}\nBindsTo={MOUNT_UNIT}\nAfter={MOUNT_UNIT}\n")


def remove_autostart_flags(root: Path) -> None:
    """To be called on the machine with this disk, once its own /etc and /var are mounted."""
    if (rules := root / "etc" / TMPFILES).exists():
        run("systemd-tmpfiles", "--boot", "--remove", rules)


def services_without_their_mount(root: Path) -> set[str]:
    """To be called on the machine with this disk. As with BindsTo=, these are stopped and not started."""
    if (root / "etc" / DROP_IN).exists() and f" {share.MOUNT_POINT} " not in Path("/proc/mounts").read_text():
        return {"nova-compute"}
    return set()
