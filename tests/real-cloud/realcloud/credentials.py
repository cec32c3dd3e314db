"""Gives the deciders each kind of credential that docs/guide/credentials.md describes."""
import json
from pathlib import Path

from . import services
from .api import Client, Json, url
from .layout import CONTROL_PLANE, PROJECT, Lab, write

# The roles of the decider's user.
KINDS = {"restricted": ["admin", "service"], "restricted-0.7": ["admin"], "restricted-0.6": ["admin"],
         "admin": ["admin"], "evacuator": ["evacuator"]}
# The kinds that are an application credential, and their access rules. `restricted` is what `compute-ha setup` makes;
# in Keystone's terms, that means only that it cannot create further credentials.
ACCESS_RULES = {"restricted": None,
                "restricted-0.7": PROJECT / "tests/fixtures/releases/6c971da4/access-rules.json",
                "restricted-0.6": PROJECT / "tests/fixtures/releases/dc5a8411/access-rules.json"}
POLICIES = ["nova", "placement", "cinder", "neutron", "glance"]


def install_policies(lab: Lab, is_wanted: bool) -> None:
    """The services read their policy files again when these change."""
    for service in POLICIES:
        text = (PROJECT / f"packaging/policies/{service}-policy.yaml").read_text() if is_wanted else "{}\n"
        write(lab.root(CONTROL_PLANE) / f"etc/{service}/policy.yaml", text)


def set_roles(client: Client, user: str, names: list[str]) -> None:
    roles = {role["name"]: role["id"] for role in client.get("identity", "/roles")["roles"]}
    project = client.get("identity", "/projects?name=ha")["projects"][0]["id"]
    path = f"/projects/{project}/users/{user}/roles"
    held = {role["name"] for role in client.get("identity", path)["roles"]}
    for name in held ^ set(names):
        client.request("DELETE" if name in held else "PUT", "identity", f"{path}/{roles[name]}")


def restricted_login(user: str, rules: Path | None) -> Json:
    client, path = Client("decider", "ha"), f"/users/{user}/application_credentials"
    for old in client.get("identity", path)["application_credentials"]:
        client.request("DELETE", "identity", f"{path}/{old['id']}")
    fields: Json = {"name": "compute-ha"}
    if rules:
        fields["access_rules"] = json.loads(rules.read_text())
    created = client.request("POST", "identity", path, {"application_credential": fields})["application_credential"]
    return {"application_credential_id": created["id"], "application_credential_secret": created["secret"]}


def use(lab: Lab, kind: str, further_roles: list[str]) -> None:
    """Also restarts the deciders, so that they log in again."""
    client = Client()
    user = client.get("identity", "/users?name=decider")["users"][0]["id"]
    set_roles(client, user, KINDS[kind] + further_roles)
    install_policies(lab, kind == "evacuator")
    login: Json = {"username": "decider", "password": "decider", "project_name": "ha",
                   "user_domain_name": "Default", "project_domain_name": "Default"}
    cloud: Json = {"region_name": "RegionOne", "interface": "internal"}
    if kind in ACCESS_RULES:
        login, cloud["auth_type"] = restricted_login(user, ACCESS_RULES[kind]), "v3applicationcredential"
    clouds = {"clouds": {"lab": cloud | {"auth": login | {"auth_url": url("identity")}}}}
    for machine in CONTROL_PLANE, *lab.controllers:
        write(lab.root(machine) / "etc/ceilometer/decider/clouds.yaml", json.dumps(clouds), 0o600)
        services.stop(lab, machine, "decider")
    for controller in lab.controllers:
        services.start(lab, controller, "decider")
