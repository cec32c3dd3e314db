#!/usr/bin/python
"""Reports what the node's boot safeguards must cover, and what stands in the way of a failover there.

It changes nothing, and returns no secret.
"""
from __future__ import annotations

import fnmatch
import json
import re
from pathlib import Path
from typing import Any

from ansible.module_utils.basic import AnsibleModule  # type: ignore[import-not-found]
from ansible.module_utils.ceilometer_ha_nova import (  # type: ignore[import-not-found]
    Options,
    UnknownConfiguration,
    is_true,
    nova_files,
    read_options,
    service_token_obstacles,
)

UNIT_DIRECTORIES = ["/etc/systemd/system", "/run/systemd/generator", "/usr/local/lib/systemd/system",
                    "/usr/lib/systemd/system", "/lib/systemd/system"]
# The types that the agent takes for shared storage. GlusterFS has another name in fstab.
SHARED_TYPES = {"nfs", "nfs4", "ceph", "fuse.glusterfs", "glusterfs"}
GUESTS_FILES = ["/etc/default/libvirt-guests", "/etc/sysconfig/libvirt-guests"]
# The script has the default of ON_BOOT, which is `start` upstream and `ignore` on Debian.
GUESTS_SCRIPTS = ["/usr/lib/libvirt/libvirt-guests.sh", "/usr/libexec/libvirt-guests.sh"]
RUNNING_DOMAINS = Path("/run/libvirt/qemu")
NOVA_NAMESPACE = b"http://openstack.org/xmlns/libvirt/nova/"
RESUME_OPTION = "DEFAULT.resume_guests_state_on_host_boot"
UUID_PATTERN = "????????-????-????-????-????????????"


def instances_path(options: Options) -> str:
    state_path, _ = options.get("DEFAULT.state_path", ("/var/lib/nova", ""))
    template, _ = options.get("DEFAULT.instances_path", ("$state_path/instances", ""))
    return re.sub(r"\$\{?state_path\}?", lambda _: state_path, template)


def read_nova(named: list[str], usual: list[str]) -> tuple[Options, list[str]]:
    """Returns Nova's options, and what among them stands in the way of a failover."""
    try:
        options = read_options(named, usual)
        if "$" in instances_path(options):
            raise UnknownConfiguration("instances_path refers to an option other than state_path")
        obstacles = service_token_obstacles(options, nova_files(named, usual))
        if is_true(options, RESUME_OPTION):
            obstacles.append(f"resume_guests_state_on_host_boot is true in {options[RESUME_OPTION][1]}, so this node "
                             "could start a guest that is being evacuated; set "
                             "`resume_guests_state_on_host_boot = false` under [DEFAULT] in Nova's configuration")
    except UnknownConfiguration as error:
        return {}, [f"Nova's configuration is unknown, so this node might start a guest that is being evacuated: "
                    f"{error}; correct that, or name nova-compute's files or an excerpt of them in "
                    "ceilometer_ha_options.compute.nova_config_files"]
    return options, obstacles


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


def libvirt_guests_starts() -> bool:
    """Whether libvirt-guests would start the running guests after a reboot, if it were not for the role's block."""
    if not any(Path(UNIT_DIRECTORIES[0]).glob("*.wants/libvirt-guests.service")):
        return False
    texts = (Path(it).read_text(errors="replace") for it in GUESTS_SCRIPTS + GUESTS_FILES if Path(it).exists())
    own = re.sub(r"(?ms)^# BEGIN ceilometer-ha$.*?^# END ceilometer-ha$", "", "\n".join(texts))
    actions = re.findall(r"""(?m)^\s*(?:export\s+)?ON_BOOT=["']?(\w*)""", own)
    return actions[-1:] != ["ignore"]


def foreign_domain_obstacles(directory: Path, patterns: list[str]) -> list[str]:
    """Names the domains that start at boot now, but not with the safeguards. The decider starts only Nova's."""
    obstacles = []
    for path in sorted(directory.glob("*.xml")):
        if NOVA_NAMESPACE in path.read_bytes():
            continue
        name = path.stem
        has_flag = (directory / "autostart" / path.name).is_symlink()
        problem = f"the domain {name} is not Nova's, and would stay down after a reboot"
        if has_flag and any(fnmatch.fnmatchcase(name, pattern) for pattern in patterns):
            obstacles.append(f"{problem}, because it is named like Nova's; rename it with `virsh domrename`")
        elif not has_flag and (RUNNING_DOMAINS / path.name).exists() and libvirt_guests_starts():
            obstacles.append(f"{problem}, because libvirt-guests may start no guests; run `virsh autostart {name}`")
    return obstacles


def report(module: AnsibleModule) -> dict[str, Any]:
    named, usual = module.params["named_nova_files"], module.params["usual_nova_files"]
    options, obstacles = read_nova(named, usual)
    name_template, _ = options.get("DEFAULT.instance_name_template", ("instance-%08x", ""))
    patterns = domain_patterns(name_template)
    volumes, volumes_directory = module.params["volumes"], module.params["volumes_directory"]
    libvirt_directory = host_path("/etc/libvirt/qemu", volumes, volumes_directory)
    installed = services()
    guests_files = existing_guests_files = [path for path in GUESTS_FILES if Path(path).exists()]
    if not guests_files and "libvirt-guests.service" in installed:
        guests_files = [GUESTS_FILES[0] if Path("/etc/debian_version").exists() else GUESTS_FILES[1]]
    return {
        "obstacles": obstacles + foreign_domain_obstacles(libvirt_directory, patterns),
        "nova_files": nova_files(named, usual),
        "libvirt_directory": str(libvirt_directory),
        "domain_patterns": patterns,
        "guests_files": guests_files,
        "existing_guests_files": existing_guests_files,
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
