"""Checks that an instance's port bindings, volume attachments and allocations name its host, and no other."""
from .api import HOST, Client, Json

CLOSED_MIGRATIONS = {"cancelled", "completed", "confirmed", "done", "error", "failed", "reverted"}


def ports_of(client: Client, server: Json) -> list[Json]:
    return list(client.get("network", f"/v2.0/ports?device_id={server['id']}")["ports"])


def binding_problems(client: Client, server: Json) -> list[str]:
    problems = []
    for port in ports_of(client, server):
        if port["binding:host_id"] != server[HOST]:
            problems.append(f"port {port['id']} is bound to {port['binding:host_id'] or 'no host'}")
        elif port["binding:vif_type"] in ("binding_failed", "unbound"):
            problems.append(f"port {port['id']} is {port['binding:vif_type']}")
    return problems


def inactive_hosts(client: Client, port: Json) -> list[str]:
    bindings = client.get("network", f"/v2.0/ports/{port['id']}/bindings")["bindings"]
    return [binding["host"] for binding in bindings if binding["status"] != "ACTIVE"]


def inactive_binding_problems(client: Client, server: Json) -> list[str]:
    """Only a live migration creates an inactive binding."""
    return [f"port {port['id']} has an inactive binding to {host}" for port in ports_of(client, server)
            for host in inactive_hosts(client, port)]


def unattached_volume_problems(client: Client, server: Json) -> list[str]:
    """An attach that has timed out leaves such a volume if the host executes it later."""
    mappings = client.get("compute", f"/servers/{server['id']}/os-volume_attachments")["volumeAttachments"]
    attached = {mapping["volumeId"] for mapping in mappings}
    return [f"volume {volume['id']} is listed, but has no attachment"
            for volume in server["os-extended-volumes:volumes_attached"] if volume["id"] not in attached]


def owners_leftovers(client: Client, server: Json) -> list[str]:
    """The problems that no request of the decider can cause."""
    return inactive_binding_problems(client, server) + unattached_volume_problems(client, server)


def attachment_problems(client: Client, server: Json) -> list[str]:
    """A volume shows only its attachments that are `attached`, and only the volume shows their hosts."""
    mappings = client.get("compute", f"/servers/{server['id']}/os-volume_attachments")["volumeAttachments"]
    listed = client.get("block-storage", f"/attachments?all_tenants=1&instance_id={server['id']}")["attachments"]
    used = {mapping["attachment_id"] for mapping in mappings}
    problems = [f"volume {attachment['volume_id']} has a leftover attachment that is {attachment['status']}"
                for attachment in listed if attachment["id"] not in used]
    for mapping in mappings:
        volume = client.get("block-storage", f"/volumes/{mapping['volumeId']}")["volume"]
        hosts = {attachment["attachment_id"]: attachment["host_name"] for attachment in volume["attachments"]}
        if (host := hosts.get(mapping["attachment_id"])) != server[HOST]:
            problems.append(f"volume {volume['id']} is attached to {host or 'no host'}")
    return problems


def busy_volumes(client: Client, server: Json) -> list[Json]:
    mappings = client.get("compute", f"/servers/{server['id']}/os-volume_attachments")["volumeAttachments"]
    volumes = [client.get("block-storage", f"/volumes/{mapping['volumeId']}")["volume"] for mapping in mappings]
    return [volume for volume in volumes if volume["status"] != "in-use"]


def status_problem(volume: Json) -> str:
    return f"volume {volume['id']} is {volume['status']}"


def allocation_problems(client: Client, server: Json, may_lack_allocation: bool) -> list[str]:
    providers = client.get("placement", "/resource_providers")["resource_providers"]
    names = {provider["uuid"]: provider["name"].partition(".")[0] for provider in providers}
    hosts = {names[provider] for provider in client.get("placement", f"/allocations/{server['id']}")["allocations"]}
    allowed = {server[HOST]}
    for migration in client.get("compute", f"/os-migrations?instance_uuid={server['id']}")["migrations"]:
        if migration["status"] not in CLOSED_MIGRATIONS:
            allowed |= {migration["source_compute"], migration["dest_compute"]}
        elif migration["status"] == "done":
            # The source's nova-compute frees it at its next start.
            allowed.add(migration["source_compute"])
    problems = [f"it has a leftover allocation on {host}" for host in sorted(hosts - allowed)]
    if server[HOST] not in hosts and not may_lack_allocation:
        problems.append(f"it has no allocation on {server[HOST]}")
    return problems


def host_problems(client: Client, server: Json, may_lack_allocation: bool = False) -> list[str]:
    """`may_lack_allocation` is for a caller that reports the cause of a missing allocation itself."""
    may_lack_allocation = may_lack_allocation or server["status"] in ("MIGRATING", "RESIZE")
    return [*binding_problems(client, server), *attachment_problems(client, server),
            *allocation_problems(client, server, may_lack_allocation)]


def problems(client: Client, server: Json) -> list[str]:
    status_problems = [status_problem(volume) for volume in busy_volumes(client, server)]
    return host_problems(client, server) + status_problems + owners_leftovers(client, server)
