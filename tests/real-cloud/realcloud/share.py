"""Mounts the shared instances directory on a node. bindfs stands for a network file system, which the kernel lacks."""
from .layout import Lab

MOUNT_POINT = "/var/lib/nova/instances"
# The agent takes this type for shared storage. Without caches, each node sees the others' changes at once.
OPTIONS = "subtype=glusterfs,nonempty,attr_timeout=0,entry_timeout=0,negative_timeout=0"


def mount_command(lab: Lab) -> list[str]:
    """To be run on the node. It does nothing if the directory is mounted."""
    return ["sh", "-c", f"grep -q ' {MOUNT_POINT} ' /proc/mounts || bindfs -o {OPTIONS} {lab.shared} {MOUNT_POINT}"]
