"""Finds the hosts' addresses, and the destinations of their readings."""
from __future__ import annotations

from collections.abc import Mapping, Sequence
from ipaddress import IPv4Interface, IPv6Interface, ip_address, ip_interface, ip_network
from typing import Any
from urllib.parse import urlsplit

Record = Mapping[str, Any]

# Bridges and devices whose subnet exists separately on every host.
LOCAL_DEVICES = ("virbr", "docker", "podman", "cni", "lxcbr", "lxdbr", "incusbr", "idrac", "usb")


def addresses_on(host: Record, name: str, family: str) -> list[IPv4Interface | IPv6Interface]:
    """Lists an interface's own addresses, with the one that kolla-ansible would choose first."""
    facts = host["ansible_facts"].get(name.replace("-", "_").replace(":", "_"), {})
    if family == "ipv6":
        texts = [f"{it['address']}/{it['prefix']}" for it in facts.get("ipv6", []) if it["scope"] == "global"]
    else:
        entries = [facts.get("ipv4", {}), *facts.get("ipv4_secondaries", [])]
        texts = [f"{it['address']}/{it['netmask']}" for it in entries if it.get("address")]
    named = [host.get(f"kolla_{side}_vip_address") for side in ("internal", "external")]

    def is_virtual(it: IPv4Interface | IPv6Interface) -> bool:
        if any(named):
            return any(is_within(str(vip), [ip_network(it.ip)]) for vip in named)
        return it.network.prefixlen == 128

    # Without HAProxy, the "virtual" address is the host's own, so it is ranked last instead of being dropped.
    return sorted(map(ip_interface, texts), key=lambda it: (it.ip.is_loopback, is_virtual(it)))


def in_url(address: IPv4Interface | IPv6Interface) -> str:
    return f"[{address.ip}]" if address.version == 6 else str(address.ip)


def network(host: Record, is_kolla: bool, is_controller: bool) -> dict[str, Any]:
    """Describes one host from its variables and facts. `missing` names the interfaces that lack an address."""
    facts, missing = host["ansible_facts"], []
    family = host.get("api_address_family", host.get("network_address_family", "ipv4")).lower()

    def address(name: str, family: str) -> str:
        found = addresses_on(host, name, family)
        missing.extend([] if found else [name])
        return in_url(found[0]) if found else ""

    if is_kolla:
        api_name = host.get("api_interface", host.get("network_interface", "eth0"))
    else:
        api_name = facts.get(f"default_{family}", {}).get("interface", "")
    api = address(api_name, family) if api_name else [*facts.get("all_ipv4_addresses", []), "127.0.0.1"][0]

    chosen = host.get("ceilometer_ha_further_interfaces", "auto")
    further = [address(name, family) for name in chosen] if is_controller and chosen != "auto" else []
    named = [host.get(f"{use}_interface") for use in ("storage", "migration", "tunnel")]
    unwanted = [api_name, host.get("kolla_external_vip_interface"), host.get("octavia_network_interface", "o-hm0")]
    names = [it for it in facts.get("interfaces", []) if it not in unwanted and not it.startswith(LOCAL_DEVICES)]
    names.sort(key=lambda it: ([*named, it].index(it), it))
    # Readings are not encrypted, so a public network is used only if the inventory names it.
    others = [str(it) for name in names for it in addresses_on(host, name, family)[:1]
              if not it.ip.is_loopback and not it.ip.is_link_local and (it.ip.is_private or name in named)]
    name = host.get("ceilometer_ha_options", {}).get("DEFAULT", {}).get("host", facts["nodename"])
    return {"name": name, "api": api, "further": further,
            "others": others if chosen == "auto" else [], "missing": sorted(set(missing))}


def is_within(text: str, subnets: Sequence[Any]) -> bool:
    try:
        address = ip_address(text.strip("[]"))
    except ValueError:
        return False
    return any(address in subnet for subnet in subnets)


def collectors(own: Record, controllers: Sequence[Record], storage: Sequence[str], kept: Sequence[str]) -> list[str]:
    """Lists the controllers' addresses on the API network, and on one more that this host shares with all of them.

    The network of the `storage` addresses is preferred. `kept` is an installed list, which stands in for controllers
    that could not be read.
    """
    theirs = [ip_interface(it) for controller in controllers for it in controller["others"]]
    everyone = {it["name"]: it for it in [own, *controllers]}.values()

    def is_shared(subnet: Any) -> bool:
        members = [[it for it in map(ip_interface, host["others"]) if it.network == subnet] for host in everyone]
        return all(members) and len({it[0] for it in members}) == len(members)

    shared = [it.network for it in map(ip_interface, own["others"]) if is_shared(it.network)]
    second = sorted(shared, key=lambda subnet: not any(is_within(it, [subnet]) for it in storage))[:1]
    unused = [it.network for it in theirs if it.network not in second]
    found = {it for controller in controllers for it in [controller["api"], *controller["further"]]}
    found |= {in_url(it) for it in theirs if it.network in second}
    return sorted(found | {it for it in kept if not is_within(it, unused)})


def running(hosts: Sequence[Record], servers: Sequence[str]) -> dict[str, list[str]]:
    """Returns the `hosts` that have the name or address of a server (HOST[:PORT]), and the remaining servers."""
    def runs(host: Record, server: str) -> bool:
        facts = host["ansible_facts"]
        names = [host["inventory_hostname"], host.get("ansible_host"), facts.get("nodename"), facts.get("fqdn"),
                 *facts.get("all_ipv4_addresses", []), *facts.get("all_ipv6_addresses", [])]
        return urlsplit(f"//{server}").hostname in [str(name).lower() for name in names]

    return {"hosts": [host["inventory_hostname"] for host in hosts if any(runs(host, server) for server in servers)],
            "others": [server for server in servers if not any(runs(host, server) for host in hosts)]}


class FilterModule:
    def filters(self) -> dict[str, Any]:
        return {"ceilometer_ha_network": network, "ceilometer_ha_collectors": collectors,
                "ceilometer_ha_running": running}
