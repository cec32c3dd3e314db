"""Finds the RPC broker of each of Nova's cells in kolla-ansible's variables."""
from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any
from urllib.parse import quote

Record = Mapping[str, Any]


def is_true(value: object) -> bool:
    return str(value).lower() in ("true", "yes", "on", "1")


def cell(node: Record, groups: Mapping[str, Sequence[str]]) -> dict[str, Any]:
    """Repeats the defaults of kolla-ansible's role nova-cell. A broker that it does not deploy has no members."""
    has_tls = is_true(node.get("rabbitmq_enable_tls", False))
    port = node.get("om_rpc_port", node.get("rabbitmq_port", 5671 if has_tls else 5672))
    name = node.get("nova_cell_name", "")
    group = node.get("nova_cell_rpc_group_name", node.get("om_rpc_group", "rabbitmq"))
    is_external = "nova_cell_rpc_transport_url" in node or not is_true(node.get("enable_rabbitmq", True))
    return {"members": [] if is_external else sorted(groups.get(group, [])),
            "port": int(node.get("nova_cell_rpc_port", port)),
            "vhost": str(node.get("nova_cell_rpc_vhost", f"nova_{name}" if name else node.get("om_rpc_vhost", "/"))),
            "has_tls": is_true(node.get("om_enable_rabbitmq_tls", has_tls))}


def cells(nodes: Sequence[Record], groups: Mapping[str, Sequence[str]]) -> list[dict[str, Any]]:
    """Lists the distinct cells of these compute nodes, or none if any has an external broker."""
    found = {str(entry): entry for entry in (cell(node, groups) for node in nodes)}
    return [found[key] for key in sorted(found)] if all(entry["members"] for entry in found.values()) else []


def transport_urls(all_cells: Sequence[Record], addresses: Mapping[str, str], installed: Sequence[Record],
                   login: str, ca_file: str) -> list[str]:
    """Returns a URL for each cell whose broker has a known address.

    `addresses` has the members that were reached. The `installed` URLs' servers stand in for the others.
    """
    urls = []
    for entry in all_cells:
        vhost = quote(entry["vhost"])
        reached = {f"{addresses[host]}:{entry['port']}" for host in entry["members"] if host in addresses}
        servers = set(reached)
        if len(reached) < len(entry["members"]):
            for old in installed:
                if old["vhost"] == vhost and (not reached or reached.intersection(old["servers"])):
                    servers.update(old["servers"])
        query = "?ssl=true" + (f"&ssl_ca_file={ca_file}" if ca_file else "") if entry["has_tls"] else ""
        if servers:
            urls.append(f"rabbit://{','.join(f'{login}@{server}' for server in sorted(servers))}/{vhost}{query}")
    return urls


class FilterModule:
    def filters(self) -> dict[str, Any]:
        return {"ceilometer_ha_cells": cells, "ceilometer_ha_transport_urls": transport_urls}
