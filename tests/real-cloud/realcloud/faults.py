"""Faults of a machine. Only compute nodes have a BMC. Each function's docstring is its help text."""
import contextlib
import os
import re
import signal
import time
from collections.abc import Callable
from pathlib import Path

from . import machines, services, share
from .api import CATALOG
from .layout import CONTROL_PLANE, NODES, RACK, Failed, Lab, address, networks_of, run, write


ADD_ENTRY = "raw 0x0a 0x44 0 0 2 0 0 0 0"


def ipmitool(node: str, command: str) -> None:
    run("ipmitool", "-I", "lanplus", "-C", "3", "-H", address(node, "bmc"), "-U", "fencer", "-P", "fencer",
        *command.split())


def power_loss(lab: Lab, node: str) -> None:
    """the node loses its mains; its BMC outlasts that, logs it, and reports off"""
    machines.power_off(lab, node)
    if (lab.root(RACK) / "services" / f"bmc-{node}").exists():
        ipmitool(node, f"{ADD_ENTRY} 0x20 0 4 0x09 1 0x6f 4 0xff 0xff")


def switched_off(lab: Lab, node: str) -> None:
    """a person switches the node off through its BMC"""
    ipmitool(node, "chassis power off")


def reset(lab: Lab, node: str) -> None:
    """the node loses power for a moment, and boots 8 s later"""
    machines.power_off(lab, node)
    machines.power_on(lab, node, firmware_seconds=8)


def storage_cut(lab: Lab, node: str) -> None:
    """the storage cable is pulled"""
    machines.set_links(node, ["storage"], "down")


def management_cut(lab: Lab, node: str) -> None:
    """the management cable is pulled; the guests keep writing"""
    machines.set_links(node, ["mgmt"], "down")


def isolate(lab: Lab, node: str) -> None:
    """all cables are pulled; the node and its guests keep running"""
    machines.set_links(node, networks_of(node), "down")


def hang(lab: Lab, node: str) -> None:
    """all processes stop, but the kernel still answers pings"""
    machines.signal_all(lab, node, signal.SIGSTOP)


def daemons_hang(lab: Lab, node: str) -> None:
    """the agent and nova-compute stop; the guests keep writing"""
    for pid in machines.processes_of(lab, node):
        with contextlib.suppress(OSError):
            command = Path(f"/proc/{pid}/cmdline").read_text()
            # The watchdog of systemd would restart the agent.
            if re.search(r"ceilometer-polling-ha|nova-compute|^\S*/systemd/systemd\0", command):
                os.kill(pid, signal.SIGSTOP)


def freeze(lab: Lab, node: str) -> None:
    """the node locks up completely, and stays powered"""
    isolate(lab, node)
    hang(lab, node)


def panic(lab: Lab, node: str) -> None:
    """the node locks up, and its BMC logs the event that Linux sends in a panic"""
    freeze(lab, node)
    ipmitool(node, f"{ADD_ENTRY} 0x41 0 4 0x20 0x46 0x6f 0xa1 0x61 0x74")


def bmc_loss(lab: Lab, node: str) -> None:
    """the BMC stops answering; combine it with another fault"""
    services.stop(lab, RACK, f"bmc-{node}")


def power_cord(lab: Lab, node: str) -> None:
    """the node and its BMC lose power"""
    bmc_loss(lab, node)
    power_loss(lab, node)


def qemu_crash(lab: Lab, node: str) -> None:
    """the QEMU process of every guest on the node dies"""
    script = "for file in /run/libvirt/qemu/instance-*.pid; do kill -9 $(cat $file); done"
    machines.run_on(lab, node, "sh", "-ec", script)


def mount_loss(lab: Lab, node: str) -> None:
    """the shared instances directory is detached, which stops nova-compute; the guests keep their open files"""
    if not lab.shared.exists():
        raise Failed("the lab was started without --shared-directory")
    machines.run_on(lab, node, "umount", "--lazy", share.MOUNT_POINT)


def api_outage(lab: Lab, seconds: float) -> None:
    """Stands for the time in which a control plane recovers from the loss of a member."""
    files = [lab.root(CONTROL_PLANE) / f"etc/api-faults/{port}" for _, port, _ in CATALOG.values()]
    for file in files:
        write(file, "503 .\n")
    time.sleep(seconds)
    for file in files:
        write(file, "")


def repair(lab: Lab, node: str) -> None:
    """Ends every fault except a loss of power."""
    if node in NODES:
        services.start(lab, RACK, f"bmc-{node}")
    reconnect(lab, node)


def reconnect(lab: Lab, node: str) -> None:
    if machines.pid_of(lab, node):
        machines.set_links(node, networks_of(node), "up")
        machines.signal_all(lab, node, signal.SIGCONT)
        if node in NODES and lab.shared.exists():
            machines.wait_for_boot(lab, node)
            machines.run_on(lab, node, *share.mount_command(lab))


FAULTS: dict[str, Callable[[Lab, str], None]] = {
    fault.__name__.replace("_", "-"): fault
    for fault in [power_loss, power_cord, switched_off, reset, storage_cut, management_cut, isolate, hang, freeze,
                  panic, bmc_loss, qemu_crash, daemons_hang, mount_loss]}
