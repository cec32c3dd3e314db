#!/usr/bin/python
"""Reports what is installed on a host. It changes nothing, and returns no secret."""
from __future__ import annotations

import configparser
import glob
import re
from pathlib import Path

from ansible.module_utils.basic import AnsibleModule  # type: ignore[import-not-found]

ETC = Path("/etc/ceilometer")
SHARED = ["ceilometer_ha.conf", "collector/host_keys", "decider/clouds.yaml", "decider/ceph_login.conf",
          "decider/fence_devices.yaml", "decider/ca.pem", "decider/nova_transport_url", "decider/broker_ca.pem"]
PACKAGES = ["ceilometer-*", "compute-ha*", "ceph-common", "fence-agents*", "ipmitool", "openssh-client", "snmp"]
# The data directories of monitors and OSDs, as the packages and as cephadm lay them out.
CEPH_DAEMONS = ["mon/*", "osd/*", "*-*/mon.*", "*-*/osd.*"]
# The first line of the files that the role writes into a directory that may also hold the operator's.
HEADER = b"# Managed by ceilometer-ha's playbook."


def read_options(path: Path) -> dict[str, str]:
    """Returns the options as SECTION.NAME, or none if the file does not exist."""
    parser = configparser.RawConfigParser(strict=False, allow_no_value=True)
    parser.read(path, encoding="utf-8-sig")
    return {f"{section}.{name}": (value or "").strip("\"'") for section in parser
            for name, value in parser[section].items()}


def items(text: str) -> list[str]:
    return text.replace(",", " ").split()


def brokers(path: Path) -> list[dict[str, object]]:
    """Returns the servers and the virtual host of each installed URL, without its login."""
    text = path.read_text(errors="replace") if path.exists() else ""
    return [{"servers": re.findall(r"@([^@,]+:\d+)(?=,|$)", servers), "vhost": vhost}
            for servers, vhost in re.findall(r"^rabbit://([^/\s]+)/([^?@\s]*)(?:\?.*)?$", text, re.MULTILINE)]


def publisher_schemes(pipeline: Path) -> str:
    """Returns the schemes of the pipeline's URLs, as in "notifier: udp:"."""
    text = pipeline.read_text(errors="replace") if pipeline.exists() else ""
    return " ".join(sorted(set(re.findall(r"(\w+:)//", re.sub("#.*", "", text)))))


def debian_packages(module: AnsibleModule) -> dict[str, str]:
    """Returns the version of each relevant package that is installed."""
    if not module.get_bin_path("dpkg-query"):
        return {}
    command = ["dpkg-query", "--show", "--showformat=${db:Status-Status} ${Package} ${Version}\n", *PACKAGES]
    _, output, _ = module.run_command(command, expand_user_and_vars=False)
    return dict(re.findall(r"^installed (\S+) (\S+)$", output, re.MULTILINE))


def nova_mounts(volumes: list[str], volumes_directory: str) -> list[str]:
    """Returns the container's volumes below /var/lib/nova as HOST_PATH:CONTAINER_PATH.

    The agent may not search a named volume, so links are resolved here. One that leads elsewhere is left out.
    """
    mounts: list[str] = []
    for source, target in (it.split(":")[:2] for it in volumes if ":" in it):
        path = Path(source) if source.startswith("/") else Path(volumes_directory, source, "_data").resolve()
        is_usable = source.startswith("/") or path.is_dir() and not (path / "instances").is_symlink()
        is_same = path == Path(target) and not mounts
        if is_usable and not is_same and Path(target).is_relative_to("/var/lib/nova"):
            mounts.append(f"{path}:{Path(target)}")
    return mounts


def main() -> None:
    arguments = {"volumes_directory": {"type": "path", "required": True},
                 "nova_volumes": {"type": "list", "elements": "str", "required": True}}
    module = AnsibleModule(arguments, supports_check_mode=True)
    path = ETC / "ceilometer_ha.conf"
    try:
        options = read_options(path)
    except (configparser.Error, UnicodeError) as error:
        # The error's text quotes the line, which can hold a password.
        module.fail_json(msg=f"{path} is not a valid INI file ({type(error).__name__})")
    servers = re.search(r"@([^@/]*)/[^@]*$", options.get("database.connection", ""))
    module.exit_json(
        changed=False,
        is_configured=any(it.startswith("publisher.telemetry_secret") for it in options),
        has_keys=options.get("collector.host_keys_file", "").startswith(f"{ETC}/collector/"),
        has_decider=any(Path(it, "systemd/system/compute-ha-decider.service").exists() for it in ("/lib", "/usr/lib")),
        files={it: (ETC / it).stat().st_mtime for it in SHARED if (ETC / it).exists()},
        settings={"mode": options.get("decider.mode", "observe").lower(),
                  "requires_keys": options.get("collector.require_proof", "").lower() in ("true", "yes", "on", "1"),
                  "collectors": items(options.get("publisher.collectors", "")),
                  "observers": items(options.get("collector.observers", "")),
                  "brokers": brokers(ETC / "decider/nova_transport_url"),
                  "database_servers": items(servers[1] if servers else "")},
        packages=debian_packages(module),
        cluster=options.get("compute.cluster", "").replace("$$", "$"),
        publisher_schemes=publisher_schemes(ETC / "pipeline_ha.yaml"),
        ceph_configs=sorted(it.name for it in ETC.glob("ceph/*.conf")
                            if it.is_file() and it.read_bytes().startswith(HEADER)),
        runs_ceph=any(glob.glob(f"/var/lib/ceph/{it}") for it in CEPH_DAEMONS),
        nova_mounts=nova_mounts(module.params["nova_volumes"], module.params["volumes_directory"]))


if __name__ == "__main__":
    main()
