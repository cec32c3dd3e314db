"""Acts as the Ceilometer that shares a Gnocchi with the collector. Prints one JSON document.

shared_gnocchi.py COMMAND GNOCCHI_URL KEYSTONE_URL USER PASSWORD

upgrade   creates Ceilometer's resource types, as ceilometer-upgrade does; prints the resource type and archive
          policy that Ceilometer defines for each meter
inspect   prints the resource type and archive policy of each metric in Gnocchi, and which of Ceilometer's policies
          exist there with Ceilometer's definition
"""

import json
import sys
from importlib import resources
from typing import Any

import yaml
from ceilometer import gnocchi_client
from gnocchiclient.v1.client import Client
from keystoneauth1 import identity, session

DEFINED = yaml.safe_load((resources.files("ceilometer") / "publisher/data/gnocchi_resources.yaml").read_text())


def upgrade(client: Client) -> dict[str, Any]:
    gnocchi_client.get_gnocchiclient = lambda *_, **__: client
    # Each type costs several requests and schema changes, so skip those that the agent has no meters for.
    wanted = ("instance", "ipmi")
    gnocchi_client.resources_initial = {
        name: it for name, it in gnocchi_client.resources_initial.items() if name.startswith(wanted)
    }
    gnocchi_client.resources_update_operations = [
        it for it in gnocchi_client.resources_update_operations if it["resource_type"].startswith(wanted)
    ]
    gnocchi_client.upgrade_resource_types(None)
    meters = {}
    for resource in DEFINED["resources"]:
        metrics = resource["metrics"]
        for name in metrics:
            options = (metrics[name] if isinstance(metrics, dict) else None) or {}
            policy = options.get("archive_policy_name", DEFINED["archive_policy_default"])
            meters[name] = [resource["resource_type"], policy]
    return meters


def inspect(client: Client) -> dict[str, Any]:
    types = {it["id"]: it["type"] for it in client.resource.list()}
    meters = {it["name"]: [types[it["resource_id"]], it["archive_policy"]["name"]] for it in client.metric.list()}
    existing = {it["name"]: it for it in client.archive_policy.list()}
    matching = []
    for policy in DEFINED["archive_policies"]:
        if found := existing.get(policy["name"]):
            # Gnocchi normalises a definition, so compare with a copy that it has stored.
            copy = client.archive_policy.create({**policy, "name": "copy-" + policy["name"]})
            if content(copy) == content(found):
                matching.append(policy["name"])
    return {"meters": meters, "policies": matching}


def content(policy: dict[str, Any]) -> list[Any]:
    return [policy["definition"], policy["back_window"], sorted(policy["aggregation_methods"])]


def main(command: str, url: str, keystone: str, user: str, password: str) -> None:
    login = identity.V3Password(
        keystone,
        username=user,
        password=password,
        project_name="service",
        user_domain_id="default",
        project_domain_id="default",
    )
    client = Client(session.Session(login), adapter_options={"endpoint_override": url})
    json.dump({"upgrade": upgrade, "inspect": inspect}[command](client), sys.stdout)


main(*sys.argv[1:])
