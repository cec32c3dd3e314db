#!/usr/bin/python
"""Reports what could start a guest when this compute node boots, and the mount that nova-compute needs.

It changes nothing, and returns no secret.
"""
from __future__ import annotations

import configparser
import glob
import json
import re
from pathlib import Path
from typing import Any

from ansible.module_utils.basic import AnsibleModule  # type: ignore[import-not-found]

UNIT_DIRECTORIES = ["/etc/systemd/system", "/run/systemd/generator", "/usr/local/lib/systemd/system",
                    "/usr/lib/systemd/system", "/lib/systemd/system"]
# The types that the agent takes for shared storage. GlusterFS has another name in fstab.
SHARED_TYPES = {"nfs", "nfs4", "ceph", "fuse.glusterfs", "glusterfs"}
GUESTS_FILES = ["/etc/default/libvirt-guests", "/etc/sysconfig/libvirt-guests"]
UUID_PATTERN = "????????-????-????-????-????????????"


def nova_options(module: AnsibleModule) -> dict[str, tuple[str, str]]:
    """Returns each option of [DEFAULT] with the file that sets it last."""
    options = {}
    for path in (path for pattern in module.params["nova_files"] for path in sorted(glob.glob(pattern))):
        parser = configparser.RawConfigParser(strict=False, allow_no_value=True)
        try:
            parser.read(path, encoding="utf-8-sig")
        except (configparser.Error, UnicodeError) as error:
            # The error's text quotes the line, which can hold a password.
            module.fail_json(msg=f"{path} is not a valid INI file ({type(error).__name__})")
        options.update({name: (value.strip("\"'"), path) for name, value in parser.defaults().items() if value})
    return options


def host_path(path: str, volumes: list[str], volumes_directory: str) -> Path:
    """Returns where the host has a path of the container with these volumes, which are given as SOURCE:TARGET."""
    pairs = (volume.split(":")[:2] for volume in volumes if ":" in volume)
    sources = {Path(target): source for source, target in pairs if Path(path).is_relative_to(target)}
    if not sources:
        return Path(path).resolve()
    target = max(sources)
    source = sources[target]
    directory = Path(source) if source.startswith("/") else Path(volumes_directory, source, "_data")
    return (directory / Path(path).relative_to(target)).resolve()


def shared_mount(module: AnsibleModule, directory: Path) -> dict[str, str] | None:
    """Returns the directory's mount if that is shared."""
    def types(table: str) -> dict[Path, str]:
        _, output, _ = module.run_command(["findmnt", table, "--json", "--list", "--output=TARGET,FSTYPE"])
        rows = json.loads(output)["filesystems"] if output.strip() else []
        return {Path(row["target"]): row["fstype"] for row in rows
                if row["fstype"] != "autofs" and directory.is_relative_to(row["target"])}

    listed = types("--fstab")
    mounted = types("--kernel")
    mounts = {Path("/"): "", **listed, **mounted}
    point = max(mounts)
    if mounts[point] not in SHARED_TYPES:
        return None
    # The dependency would stop nova-compute at once.
    if point not in mounted:
        module.fail_json(msg=f"{point} holds Nova's instances according to /etc/fstab, but is not mounted")
    # Docker and Podman mount a network volume only when a container starts, which a dependency would prevent.
    if point.name == "_data" and point not in listed:
        return {"point": str(point), "unit": ""}
    escape = ["systemd-escape", "--path", "--suffix=mount", str(point)]
    _, unit, _ = module.run_command(escape, check_rc=True, expand_user_and_vars=False)
    return {"point": str(point), "unit": unit.strip()}


def services() -> set[str]:
    """Returns the installed services, without aliases and templates."""
    names = {path.resolve().name for directory in UNIT_DIRECTORIES for path in Path(directory).glob("*.service")}
    return {name for name in names if not name.endswith("@.service")}


def domain_patterns(template: str) -> list[str]:
    """Returns globs for the names of Nova's domains, but none that would match every other domain too."""
    pattern = re.sub(r"%(\(\w+\))?[-#0-9.]*[a-zA-Z]", "*", template.replace("%(uuid)s", UUID_PATTERN))
    is_further = pattern.strip("*") and not pattern.startswith("instance-")
    return ["instance-*", pattern] if is_further else ["instance-*"]


def report(module: AnsibleModule) -> dict[str, Any]:
    options = nova_options(module)
    values = {name: value for name, (value, _) in options.items()}
    instances = re.sub(r"\$\{?state_path\}?", lambda _: values.get("state_path", "/var/lib/nova"),
                       values.get("instances_path", "$state_path/instances"))
    volumes, volumes_directory = module.params["volumes"], module.params["volumes_directory"]
    resumes, resume_file = options.get("resume_guests_state_on_host_boot", ("false", ""))
    installed = services()
    guests_files = [path for path in GUESTS_FILES if Path(path).exists()]
    if not guests_files and "libvirt-guests.service" in installed:
        guests_files = [GUESTS_FILES[0] if Path("/etc/debian_version").exists() else GUESTS_FILES[1]]
    return {
        "resume_file": resume_file if resumes.lower() in ("true", "yes", "on", "1") else "",
        "libvirt_directory": str(host_path("/etc/libvirt/qemu", volumes, volumes_directory)),
        "domain_patterns": domain_patterns(values.get("instance_name_template", "instance-%08x")),
        "guests_files": guests_files,
        "mount": shared_mount(module, host_path(instances, volumes, volumes_directory)),
        "nova_units": sorted(name for name in installed
                             if re.search("nova[-_]compute|n-cpu", name) and "ironic" not in name)}


def main() -> None:
    module = AnsibleModule({"nova_files": {"type": "list", "elements": "str", "required": True},
                            "volumes": {"type": "list", "elements": "str", "required": True},
                            "volumes_directory": {"type": "path", "required": True}}, supports_check_mode=True)
    module.exit_json(changed=False, **report(module))


if __name__ == "__main__":
    main()
