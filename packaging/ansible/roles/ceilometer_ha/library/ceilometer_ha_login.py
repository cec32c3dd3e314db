#!/usr/bin/python
"""Logs in to Keystone with a password. Returns whether the given CA was needed."""
from __future__ import annotations

import base64
import json
import ssl
from typing import Any
from urllib.error import URLError
from urllib.request import HTTPSHandler, ProxyHandler, Request, build_opener

from ansible.module_utils.basic import AnsibleModule  # type: ignore[import-not-found]

TIMEOUT_SECONDS = 30


def login_request(auth: dict[str, Any]) -> Request:
    def domain(owner: str) -> dict[str, str]:
        keys = [(kind, f"{prefix}domain_{kind}") for prefix in (f"{owner}_", "") for kind in ("id", "name")]
        return next(({kind: str(auth[key])} for kind, key in keys if key in auth), {"id": "default"})

    user = {"name": str(auth["username"]), "domain": domain("user"), "password": str(auth["password"])}
    body = {"identity": {"methods": ["password"], "password": {"user": user}},
            "scope": {"project": {"name": str(auth["project_name"]), "domain": domain("project")}}}
    url = auth["auth_url"].rstrip("/").removesuffix("/v3") + "/v3/auth/tokens"
    return Request(url, json.dumps({"auth": body}).encode(), {"Content-Type": "application/json"})


def log_in(request: Request, ca: str) -> None:
    """Like the decider, this uses no proxy, and a given CA replaces the system's."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    # X509_V_FLAG_PARTIAL_CHAIN, which has no name before Python 3.10: the decider also trusts an intermediate CA.
    context.verify_flags |= 0x80000
    if ca:
        context.load_verify_locations(cadata=ca.encode("ascii", "ignore").decode())
    else:
        context.load_default_certs()
    build_opener(ProxyHandler({}), HTTPSHandler(context=context)).open(request, timeout=TIMEOUT_SECONDS).close()


def main() -> None:
    # The login is JSON in Base64. Ansible would mask each value of a dictionary wherever it occurs in the result.
    arguments = {"auth": {"required": True, "no_log": True}, "ca": {"default": ""}}
    module = AnsibleModule(arguments, supports_check_mode=True)
    request = login_request(json.loads(base64.b64decode(module.params["auth"])))
    problem = ""
    # kolla-ansible's directory may hold only the CAs of other services, such as LDAP.
    for ca in dict.fromkeys([module.params["ca"], ""]):
        try:
            log_in(request, ca)
            module.exit_json(changed=False, uses_ca=bool(ca))
        except (OSError, ValueError) as error:
            problem = f"the administrator's login at {request.full_url} failed: {error}"
            if not (isinstance(error, URLError) and isinstance(error.reason, ssl.SSLCertVerificationError)):
                break
            problem += "; list the cloud's CA certificates in ceilometer_ha_ca_files"
    module.fail_json(msg=problem)


if __name__ == "__main__":
    main()
