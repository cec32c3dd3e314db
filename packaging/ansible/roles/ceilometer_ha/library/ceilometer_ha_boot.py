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
RESUME_OPTION = "resume_guests_state_on_host_boot"
# As oslo.config reads them, in any letter case.
TRUE_VALUES = ["true", "yes", "on", "1"]
FALSE_VALUES = ["false", "no", "off", "0"]
UUID_PATTERN = "????????-????-????-????-????????????"


class UnknownConfiguration(Exception):
    """Nova's configuration cannot be determined. The text says why, and quotes no line, which can hold a password."""


def nova_files(named: list[str], usual: list[str]) -> list[str]:
    """Returns the files in the order in which they are read. A named one must exist; a directory has `*.conf`."""
    if not named:
        return [path for pattern in usual for path in sorted(glob.glob(pattern))]
    return [file for path in named
            for file in (sorted(glob.glob(f"{glob.escape(path)}/*.conf")) if Path(path).is_dir() else [path])]


def read_defaults(path: str) -> dict[str, str] | None:
    """Returns the options of [DEFAULT], or None if the file has no section at all."""
    # As in oslo.config, [DEFAULT] is an ordinary section, and names are case-sensitive.
    parser = configparser.RawConfigParser(strict=False, default_section="")
    parser.optionxform = str  # type: ignore[assignment,method-assign]
    try:
        parser.read_string(Path(path).read_text(encoding="utf-8-sig", errors="replace"))
    except OSError as error:
        raise UnknownConfiguration(f"failed to read {path}: {error.strerror}") from None
    except configparser.Error as error:
        raise UnknownConfiguration(f"{path} is not a valid INI file ({type(error).__name__})") from None
    if not parser.sections():
        return None
    return dict(parser["DEFAULT"]) if parser.has_section("DEFAULT") else {}


def nova_options(named: list[str], usual: list[str]) -> dict[str, tuple[str, str]]:
    """Returns each option of [DEFAULT] with the file that sets it last."""
    files = [(path, found) for path in nova_files(named, usual) if (found := read_defaults(path)) is not None]
    if not files:
        raise UnknownConfiguration(f"found no configuration in {', '.join(named or usual)}")
    options = {name: (value.strip("\"'"), path) for path, found in files for name, value in found.items() if value}
    resumes, path = options.get(RESUME_OPTION, ("false", ""))
    if resumes.lower() not in TRUE_VALUES + FALSE_VALUES:
        raise UnknownConfiguration(f"{RESUME_OPTION} in {path} is neither true nor false")
    if "$" in instances_path(options):
        raise UnknownConfiguration("instances_path refers to an option other than state_path")
    return options


def instances_path(options: dict[str, tuple[str, str]]) -> str:
    state_path, _ = options.get("state_path", ("/var/lib/nova", ""))
    template, _ = options.get("instances_path", ("$state_path/instances", ""))
    return re.sub(r"\$\{?state_path\}?", lambda _: state_path, template)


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
        code, output, errors = module.run_command(["findmnt", table, "--json", "--list", "--output=TARGET,FSTYPE"])
        # It also fails for an fstab that is empty or missing.
        lacks_fstab = table == "--fstab" and not (errors and Path("/etc/fstab").exists())
        if code != 0 and not lacks_fstab:
            module.fail_json(msg=f"`findmnt {table}` failed, so a shared directory would be missed: {errors.strip()}")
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
    nova_problem = ""
    try:
        options = nova_options(module.params["named_nova_files"], module.params["usual_nova_files"])
    except UnknownConfiguration as error:
        # The safeguards for Nova's defaults do no harm.
        options = {}
        nova_problem = str(error)
    name_template, _ = options.get("instance_name_template", ("instance-%08x", ""))
    volumes, volumes_directory = module.params["volumes"], module.params["volumes_directory"]
    resumes, resume_file = options.get(RESUME_OPTION, ("false", ""))
    installed = services()
    guests_files = [path for path in GUESTS_FILES if Path(path).exists()]
    if not guests_files and "libvirt-guests.service" in installed:
        guests_files = [GUESTS_FILES[0] if Path("/etc/debian_version").exists() else GUESTS_FILES[1]]
    return {
        "nova_problem": nova_problem,
        "resume_file": resume_file if resumes.lower() in TRUE_VALUES else "",
        "libvirt_directory": str(host_path("/etc/libvirt/qemu", volumes, volumes_directory)),
        "domain_patterns": domain_patterns(name_template),
        "guests_files": guests_files,
        "mount": shared_mount(module, host_path(instances_path(options), volumes, volumes_directory)),
        "nova_units": sorted(name for name in installed
                             if re.search("nova[-_]compute|n-cpu", name) and "ironic" not in name)}


def main() -> None:
    module = AnsibleModule({"named_nova_files": {"type": "list", "elements": "str", "required": True},
                            "usual_nova_files": {"type": "list", "elements": "str", "required": True},
                            "volumes": {"type": "list", "elements": "str", "required": True},
                            "volumes_directory": {"type": "path", "required": True}}, supports_check_mode=True)
    module.exit_json(changed=False, **report(module))


if __name__ == "__main__":
    main()
