#!/usr/bin/python
"""Verifies the TLS certificates of MySQL servers as the daemons will, without logging in."""
from __future__ import annotations

import socket
import ssl
import struct
from urllib.parse import urlsplit

from ansible.module_utils.basic import AnsibleModule  # type: ignore[import-not-found]

TIMEOUT_SECONDS = 5
PROTOCOL_VERSION = b"\x0a"
CLIENT_PROTOCOL_41, CLIENT_SSL = 0x200, 0x800
# Packet 1 of 32 bytes: the client's capabilities, its largest packet, and the character set utf8mb4.
SSL_REQUEST = b"\x20\0\0\1" + struct.pack("<IIB23x", CLIENT_PROTOCOL_41 | CLIENT_SSL, 1 << 24, 45)


def read_greeting(connection: socket.socket) -> bytes:
    with connection.makefile("rb") as stream:
        return stream.read(int.from_bytes(stream.read(4)[:3], "little"))


def offers_tls(greeting: bytes) -> bool:
    # The server's version ends with NUL. A connection ID, a salt and a filler precede the capabilities.
    capabilities = greeting.partition(b"\0")[2][13:15]
    return bool(int.from_bytes(capabilities, "little") & CLIENT_SSL)


def problem(server: str, context: ssl.SSLContext) -> str | None:
    """A server that is unavailable is no problem, because a Galera member may be off."""
    address = urlsplit(f"//{server}")
    try:
        with socket.create_connection((address.hostname, address.port or 3306), TIMEOUT_SECONDS) as connection:
            greeting = read_greeting(connection)
            if not greeting.startswith(PROTOCOL_VERSION):
                return None
            if not offers_tls(greeting):
                return f"{server} offers no TLS"
            connection.sendall(SSL_REQUEST)
            context.wrap_socket(connection, server_hostname=address.hostname).close()
    except ssl.SSLCertVerificationError as error:
        return f"{server}: {error.verify_message}"
    except OSError:
        pass
    return None


def main() -> None:
    module = AnsibleModule({"servers": {"type": "list", "elements": "str", "required": True}, "ca": {"default": ""}},
                           supports_check_mode=True)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    # Like the daemons, trust an intermediate CA (X509_V_FLAG_PARTIAL_CHAIN), and ignore a certificate's common name.
    context.verify_flags |= 0x80000
    context.hostname_checks_common_name = False
    context.load_default_certs()
    if module.params["ca"]:
        context.load_verify_locations(cadata=module.params["ca"].encode("ascii", "ignore").decode())
    problems = [found for server in module.params["servers"] if (found := problem(server, context))]
    if problems:
        module.fail_json(problems=problems, msg=(
            "the database's certificate cannot be verified; it must name the server's address, and its CA must be in "
            "ceilometer_ha_ca_files. To skip the first check, see docs/guide/install.md"))
    module.exit_json(changed=False)


if __name__ == "__main__":
    main()
