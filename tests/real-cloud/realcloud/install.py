"""Builds the guest image. scripts/install-test-parts installs the packages that it and the lab need."""
import re
import shutil
import tempfile
from pathlib import Path

from .layout import SOURCE, Lab, run, write

# In dependency order.
GUEST_MODULES = ["virtio_ring", "virtio", "virtio_pci_legacy_dev", "virtio_pci_modern_dev", "virtio_pci", "virtio_blk",
                 "failover", "net_failover", "virtio_net"]
# With unknown_nmi_panic, `virsh inject-nmi` crashes the guest's kernel.
KERNEL_ARGUMENTS = "console=ttyS0 quiet no_timer_check cryptomgr.notests mitigations=off unknown_nmi_panic"


def build_guest(lab: Lab) -> None:
    """Makes a 24 MiB FAT image with SYSLINUX, Debian's cloud kernel and an initramfs around guest/init.c."""
    with tempfile.TemporaryDirectory() as name:
        work, initramfs = Path(name), Path(name) / "initramfs"
        work.chmod(0o755)  # apt downloads as an unprivileged user.
        package = re.findall(r"Depends: (linux-image-\S+)", run("apt-cache", "depends", "linux-image-cloud-amd64"))[0]
        run("apt-get", "-qq", "download", package, cwd=work)
        run("dpkg-deb", "--extract", next(work.glob("*.deb")), work / "kernel")
        for directory in "dev", "proc", "modules":
            (initramfs / directory).mkdir(parents=True)
        for index, module in enumerate(GUEST_MODULES):
            for path in (work / "kernel").rglob(f"{module}.ko"):
                shutil.copy(path, initramfs / "modules" / f"{index:02}-{path.name}")
        run("gcc", "-static", "-Os", "-s", "-Wall", "-o", initramfs / "init", SOURCE / "guest/init.c")
        run("sh", "-c", "find . | cpio --quiet -o -H newc >../initrd", cwd=initramfs)
        shutil.copy(next(work.glob("kernel/boot/vmlinuz-*")), work / "linux")
        write(work / "syslinux.cfg", f"DEFAULT linux initrd=initrd {KERNEL_ARGUMENTS}\n")
        run("mkfs.fat", "-C", "disk", "24576", cwd=work)
        run("mcopy", "-i", "disk", "linux", "initrd", "syslinux.cfg", "::", cwd=work)
        run("syslinux", "--install", "disk", cwd=work)
        shutil.move(work / "disk", lab.image)


def install(lab: Lab) -> None:
    if not lab.image.exists() or lab.image.stat().st_mtime < (SOURCE / "guest/init.c").stat().st_mtime:
        build_guest(lab)
