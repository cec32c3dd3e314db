"""Starts the Galera cluster that holds the product's database in a converged lab."""
import shutil
from functools import partial

from . import services
from .layout import PROJECT, Lab, wait_for
from .machines import run_on

ACCOUNT = "CREATE USER lab@'%' IDENTIFIED BY 'lab'; GRANT ALL ON *.* TO lab@'%'; CREATE DATABASE ceilometer"


def is_synced(lab: Lab, member: str) -> bool:
    return "Synced" in run_on(lab, member, "mariadb", "-e", "SHOW STATUS LIKE 'wsrep_local_state_comment'")


def galera(lab: Lab) -> None:
    shutil.copytree(PROJECT / "target/galera", lab.run / "bin", dirs_exist_ok=True)
    first = lab.database_hosts[0]
    for member in lab.database_hosts:
        run_on(lab, member, "install", "-d", "--owner=nobody", "/var/lib/mysql")
        run_on(lab, member, "chmod", "1777", "/var/tmp")
    run_on(lab, first, "mariadb-install-db", "--skip-test-db")
    (lab.root(first) / "var/lib/new-cluster").touch()
    for member in lab.database_hosts:
        services.start(lab, member, "galera")
        wait_for(f"Galera on {member}", partial(is_synced, lab, member))
    run_on(lab, first, "mariadb", "-e", ACCOUNT)
