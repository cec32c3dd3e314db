"""Runs the module for the broker account with Ansible. A script stands for rabbitmqctl."""
import json
import os
import subprocess
import tempfile
import unittest
from pathlib import Path

LIBRARY = Path(__file__).resolve().parents[2] / "packaging/ansible/roles/ceilometer_ha/library"
QUEUES = r"^compute(-alt)?\."
RIGHTS_OF_0_8 = {"vhost": "/", "configure": QUEUES, "write": "^$", "read": "^$"}
# Ansible fails if a command exits before it has written the password to it, so the input is read.
RABBITMQCTL = """
case $1 in
authenticate_user) cat >/dev/null ;;
version) cat version ;;
list_users) echo '[{"user": "ha", "tags": []}]' ;;
list_user_permissions) cat rights ;;
set_permissions) shift 3; printf '%s\\n' "$@" >granted ;;
esac
"""


class BrokerAccountTest(unittest.TestCase):
    def rights_after_a_run(self, version):
        directory = Path(self.enterContext(tempfile.TemporaryDirectory()))
        (directory / "version").write_text(f"{version}\n")
        (directory / "rights").write_text(json.dumps([RIGHTS_OF_0_8]))
        (directory / "rabbitmqctl").write_text(f"cd {directory}{RABBITMQCTL}")
        arguments = {"rabbitmqctl": ["sh", str(directory / "rabbitmqctl")], "user": "ha", "password": "secret",
                     "vhosts": ["/"], "state": "present"}
        done = subprocess.run(["ansible", "localhost", "--module-path", LIBRARY, "--module-name",
                               "ceilometer_ha_broker", "--args", json.dumps(arguments)],
                              env={**os.environ, "ANSIBLE_HOME": str(directory), "ANSIBLE_REMOTE_TEMP": str(directory)},
                              check=False, stdin=subprocess.DEVNULL, capture_output=True, text=True)
        self.assertEqual(done.returncode, 0, done.stdout + done.stderr)
        return (directory / "granted").read_text().split()

    def test_the_account_of_0_8_gets_the_right_to_purge_and_loses_the_right_to_delete(self):
        self.assertEqual(self.rights_after_a_run("4.2.5"), ["^$", "^$", QUEUES])

    def test_releases_that_need_it_for_a_search_also_get_the_right_to_configure(self):
        self.assertEqual(self.rights_after_a_run("4.3.0"), [QUEUES, "^$", QUEUES])
