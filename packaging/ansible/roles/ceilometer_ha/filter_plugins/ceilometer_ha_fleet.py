"""Summarizes what is installed on the hosts, and carries over what belongs to hosts that a run cannot read."""
from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from copy import deepcopy
from typing import Any

import yaml  # type: ignore[import-untyped]

Record = Mapping[str, Any]

# The blocklist of the cluster in ceph_login.conf. Each host gets a copy, because YAML would write an alias otherwise.
CEPH_LEVEL = {"ceph": "main"}


def fleet(results: Mapping[str, Record], controllers: Sequence[str], targets: Sequence[str],
          is_removal: bool) -> dict[str, Any]:
    """Combines each host's result of ceilometer_ha_inspect. `targets` are the hosts that --limit selects."""
    read = {host: it for host, it in results.items() if "files" in it}
    present = [it for it in controllers if it in read]
    installed = [it for it in present if read[it]["is_configured"]]
    # A controller that was off has missed changes, and a replaced one has nothing, so the newest copy counts.
    copies = sorted((time, name, host) for host in installed for name, time in read[host]["files"].items())
    newest = {name: host for _, name, host in copies}
    installed.sort(key=lambda it: it != newest["ceilometer_ha.conf"])
    settings = read[installed[0]]["settings"] if installed else {}
    first = [it for it in installed if it not in targets] if is_removal else [it for it in present if it in targets]
    return {
        "read": list(read),
        "skipped": [host for host, it in results.items() if it.get("unreachable")],
        "errors": [f"{host}: {it.get('msg')} {it.get('module_stderr', '')}" for host, it in results.items()
                   if host not in read and not it.get("unreachable")],
        "controllers": present,
        "deciders": [it for it in installed if read[it]["has_decider"]],
        "source": [*first, *installed, ""][0],
        "newest": newest,
        "settings": settings,
        "lacks_keys": bool(installed) and not any(read[it]["has_keys"] for it in installed),
    }


def is_among(name: str, names: Iterable[str]) -> bool:
    """Host names match regardless of letter case, and of a domain that only one of them has."""
    one = name.lower()
    return any(one in (it, it.partition(".")[0]) or it == one.partition(".")[0] for it in map(str.lower, names))


def among(names: Iterable[str], others: Sequence[str]) -> list[str]:
    return [it for it in names if is_among(it, others)]


def hosts_of(text: str) -> dict[str, Any]:
    # Every value is text, also a password such as 0123.
    return dict((yaml.load(text, yaml.BaseLoader) or {}).get("hosts") or {})


def bmcs_of(entry: Record) -> set[tuple[str, ...]]:
    levels = [it for it in entry.get("levels", []) if "ip" in it]
    return {(it["ip"], it.get("ipport", ""), it.get("systems_uri", "")) for it in levels}


def power_levels(entry: Record) -> list[Record]:
    return [it for it in entry.get("levels", []) if "ceph" not in it]


def ceph_level_of(name: str, installed: Record, addresses: Mapping[str, Record]) -> dict[str, Any]:
    """Returns the host's Ceph level. One that this run has not deployed keeps its installed addresses."""
    given = [it for host, it in addresses.items() if is_among(host, [name])]
    kept = [it for it in installed.get("levels", []) if "ceph" in it]
    keys = [*given, *kept, CEPH_LEVEL][0]
    return {**CEPH_LEVEL, **{key: deepcopy(value) for key, value in keys.items() if value}}


def devices(installed: str, imported: str, nodes: Sequence[str], removed: Sequence[str],
            is_complete: bool, ceph_level: str = "no", without_bmc: Sequence[str] = (),
            addresses: Mapping[str, Record] | None = None) -> dict[str, Any]:
    """Merges two fence devices files. A BMC that does not answer cannot be matched, but its host keeps its entry.

    `nodes` were deployed by this run. If those are all nodes, the entries of other hosts are dropped. `ceph_level` is
    "yes", "no", or "keep", which follows the installed hosts that have a BMC, and is "yes" without any. `addresses` has
    the further keys of each deployed node's Ceph level.
    """
    before = hosts_of(installed)
    old = {name: entry for name, entry in before.items() if power_levels(entry)}
    has_level = not old or any(it["levels"] != power_levels(it) for it in old.values())
    new = hosts_of(imported)
    taken = {bmc for entry in new.values() for bmc in bmcs_of(entry)}
    kept = {name: entry for name, entry in old.items()
            if not is_among(name, [*new, *removed, *without_bmc]) and not bmcs_of(entry) & taken
            and (is_among(name, nodes) or not is_complete)}
    hosts = {name: {**entry, "levels": power_levels(entry)} for name, entry in {**kept, **new}.items()}
    hosts |= {name: {"levels": []} for name in without_bmc if not is_among(name, [*new, *removed])}
    for name, entry in hosts.items():
        if ceph_level == "yes" or ceph_level == "keep" and has_level or not entry["levels"]:
            entry["levels"].append(ceph_level_of(name, before.get(name, {}), addresses or {}))
    text = yaml.safe_dump({"hosts": hosts}, default_style='"', width=1 << 30)
    return {"text": "# Managed by Ansible. Edit the list of BMCs instead.\n" + text, "unmatched": among(kept, nodes)}


def scrape_jobs(installed: str, agents: Sequence[Record], controllers: Sequence[Record],
                removed: Sequence[str]) -> dict[str, Any]:
    """Builds Prometheus's jobs for these hosts, and for the others in the `installed` file."""
    old = {job["job_name"]: job["static_configs"] or []
           for job in (yaml.safe_load(installed) or {}).get("scrape_configs", [])}

    def address(entry: Record) -> str:
        return str(entry["targets"][0].rpartition(":")[0])

    known = {it["labels"]["host"]: address(it) for it in old.get("ceilometer-ha-agents", [])}
    collecting = set(map(address, old.get("ceilometer-ha-collectors", [])))
    control = {name for name, it in known.items() if it in collecting} | {it["name"] for it in controllers}
    known.update((it["name"], it["api"]) for it in agents)
    hosts = sorted(it for it in known.items() if not is_among(it[0], removed))
    jobs: dict[str, Any] = {"agents": [{"targets": [f"{it}:9180"], "labels": {"host": name}} for name, it in hosts]}
    for job, port in ("collectors", 9181), ("deciders", 9182):
        jobs[job] = [{"targets": [f"{it}:{port}"]} for name, it in hosts if name in control]
    return {"scrape_configs": [{"job_name": f"ceilometer-ha-{job}", "static_configs": it} for job, it in jobs.items()]}


class FilterModule:
    def filters(self) -> dict[str, Any]:
        return {f"ceilometer_ha_{it.__name__}": it for it in (fleet, among, devices, scrape_jobs)}
