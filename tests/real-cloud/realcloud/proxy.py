"""Configures HAProxy, which terminates TLS for the APIs on the virtual IP address, and its private CA."""
import shutil
from urllib.parse import urlsplit

from . import kolla, stock
from .api import CATALOG
from .layout import CONTROL_PLANE, NODES, RACK, Lab, address, run, write


def create_certificates(lab: Lab) -> None:
    """In the places where `kolla-ansible certificates` leaves them."""
    directory = lab.kolla / "certificates"
    for name in "ca", "private":
        (directory / name).mkdir(parents=True)
    request = ["openssl", "req", "-x509", "-config", "/dev/null", "-newkey", "rsa:2048", "-noenc", "-days", "365",
               "-addext", "subjectKeyIdentifier=hash"]
    run(*request, "-subj", "/CN=KollaTestCA", "-addext", "basicConstraints=critical,CA:TRUE",
        "-addext", "keyUsage=critical,digitalSignature,keyCertSign", "-keyout", "private/root.key",
        "-out", "ca/root.crt", cwd=directory)
    pair = run(*request, "-subj", f"/CN={kolla.VIP}", "-addext", f"subjectAltName=IP:{kolla.VIP}",
               "-CA", "ca/root.crt", "-CAkey", "private/root.key", "-keyout", "-", cwd=directory)
    write(directory / "haproxy-internal.pem", pair, 0o660)
    # The machines stand for the containers, which trust the CA. The Debian 13 hosts do not.
    for machine in CONTROL_PLANE, *NODES:
        bundle = lab.root(machine) / kolla.CA_BUNDLE.lstrip("/")
        bundle.parent.mkdir(parents=True)
        shutil.copy(directory / "ca/root.crt", bundle)


def configure(lab: Lab) -> None:
    lines = ["global", "nbthread 1", "maxconn 400", "defaults", "mode http", "option forwardfor",
             *(f"timeout {name} {value}" for name, value in stock.read(lab)["timeouts"].items())]
    for service in stock.catalog(lab):
        name, port, _ = CATALOG[service["type"]]
        frontend = urlsplit(service["endpoints"][0]["url"]).netloc
        lines += [f"listen {name}", f"bind {frontend} ssl crt {lab.kolla}/certificates/haproxy-internal.pem",
                  "http-request set-header X-Forwarded-Proto https",
                  f"server {CONTROL_PLANE} {address(CONTROL_PLANE)}:{port}"]
    write(lab.root(RACK) / "haproxy.cfg", "\n".join([*lines, ""]))
