"""Runs the parts of the playbook that change nothing with Ansible, in a network namespace of their own. Needs root."""
import configparser
import json
import os
import shutil
import subprocess
import tempfile
import unittest
from pathlib import Path

ANSIBLE = Path(__file__).resolve().parents[2] / "packaging/ansible"
NETWORK = "mount -t sysfs sysfs /sys; ip link set lo up; ip address add 192.0.2.1/32 dev lo"
HOSTS = """
[control]
off ansible_host=127.0.0.1
on ansible_connection=local ansible_python_interpreter=/usr/bin/python3
[compute]
on
[osds]
on
[mariadb:children]
control
"""


class Plays(unittest.TestCase):
    def setUp(self):
        self.directory = Path(self.enterContext(tempfile.TemporaryDirectory()))

    def write(self, name, text):
        (self.directory / name).parent.mkdir(parents=True, exist_ok=True)
        (self.directory / name).write_text(text)

    def play(self, variables, code=0):
        self.write("variables.json", json.dumps(variables))
        home = str(self.directory / "home")
        script = f"{NETWORK}; exec ansible-playbook -i hosts -e @variables.json deploy.yml"
        done = subprocess.run(
            ["unshare", "--net", "--mount", "sh", "-ec", script], cwd=self.directory, text=True, input="",
            env={**os.environ, "ANSIBLE_ROLES_PATH": str(ANSIBLE / "roles"), "ANSIBLE_HOME": home,
                 "ANSIBLE_REMOTE_TEMP": home, "LC_ALL": "C.UTF-8"}, stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
        self.assertEqual(done.returncode, code, done.stdout)
        return done.stdout

    def test_a_hundred_nodes_take_five_batches(self):
        shutil.copy(ANSIBLE / "deploy.yml", self.directory)
        self.write("hosts", "[control]\nctl\n[compute]\nnode-[1:100]\n")
        task = {"debug": {"msg": "batch of {{ ansible_play_batch | length }}."}, "run_once": True,
                "when": "inventory_hostname != 'ctl'"}
        self.write("roles/ceilometer_ha/tasks/main.yml", json.dumps([task]))
        sizes = [int(it.partition(".")[0]) for it in self.play({}).split("batch of ")[1:]]
        self.assertEqual(sizes, [1, 25, 25, 25, 24])

    def test_first_installation_is_refused_while_a_controller_is_off(self):
        self.write("hosts", HOSTS)
        role = {"role": "ceilometer_ha", "ceilometer_ha_stage": "prepare"}
        self.write("deploy.yml", json.dumps([{"hosts": "control", "gather_facts": False, "roles": [role]}]))
        self.assertIn("a first installation needs every controller", self.play({}, code=2))

    def test_configuration_follows_the_inventory_while_a_controller_is_off(self):
        self.write("hosts", HOSTS)
        self.write("config/cinder/east.conf", "[global]\nmon_host = {{ monitor }}\n")
        self.write("config/cinder/cinder-volume/east.conf", "[client]\n")
        self.write("config/cinder/cinder-volume.conf", "[DEFAULT]\n")
        template = ANSIBLE / "roles/ceilometer_ha/templates/ceilometer_ha.conf.j2"
        results = "{{ [ceilometer_ha_ceph_texts, ceilometer_ha_dnf_repositories, groups.ceilometer_ha_skipped] }}"
        tasks = [{"template": {"src": str(template), "dest": "written.conf"}},
                 {"copy": {"content": results, "dest": "results.json"}},
                 {"copy": {"content": "{{ ceilometer_ha_database_servers | join }}", "dest": "proxy"},
                  "vars": {"enable_proxysql": False}}]
        role = {"role": "ceilometer_ha", "ceilometer_ha_stage": "prepare", "ceilometer_ha_state": "absent"}
        self.write("deploy.yml", json.dumps([{
            "hosts": "control", "gather_facts": False, "any_errors_fatal": True, "roles": [role],
            "tasks": [{"block": tasks, "when": "inventory_hostname == 'on'"}]}]))
        self.play({"kolla_action": "deploy", "CONFIG_DIR": str(self.directory), "api_interface": "lo",
                   "kolla_internal_vip_address": "192.0.2.250", "nova_instance_datadir_volume": "/var/lib/nova-nfs",
                   "cinder_backend_ceph": "yes", "monitor": "198.51.100.10", "ceilometer_ha_force": True,
                   "ceilometer_ha_options": {"compute": {"host_tags": "rack:r1, control:false"}}})

        written = configparser.RawConfigParser()
        written.read(self.directory / "written.conf")
        self.assertEqual(written["publisher"]["collectors"], "192.0.2.1")
        self.assertIn("@192.0.2.1:3306/", written["database"]["connection"])
        self.assertEqual(written["database"]["sparse_history"], "true")
        self.assertEqual(written["decider"]["crash_restarts_per_hour"], "3")
        self.assertEqual(written["decider"]["return_fenced_after"], "600")
        self.assertEqual(written["compute"]["host_tags"], "rack:r1, control:false, storage:true")
        self.assertEqual(written["compute"]["container_mounts"], "/var/lib/nova-nfs:/var/lib/nova")
        self.assertEqual((self.directory / "proxy").read_text(), "192.0.2.250:3306")
        texts, repositories, skipped = json.loads((self.directory / "results.json").read_text())
        self.assertEqual({name: it.split() for name, it in texts.items()},
                         {"east.conf": ["[global]", "mon_host", "=", "198.51.100.10", "[client]"]})
        self.assertEqual((repositories, skipped), (["highavailability"], ["off"]))

    def test_named_volume_and_ceph_addresses_are_found(self):
        self.write("hosts", HOSTS)
        self.write("host_vars/on", "ceilometer_ha_ceph_addresses: ['fd00::1']")
        self.write("disk/nova_compute/_data/instances/locks", "")
        (self.directory / "volumes").symlink_to("disk")
        results = "{{ [ceilometer_ha_own.nova_mounts, ceilometer_ha_ceph_level_keys.values() | list] }}"
        role = {"role": "ceilometer_ha", "ceilometer_ha_stage": "prepare", "ceilometer_ha_state": "absent"}
        self.write("deploy.yml", json.dumps([{"hosts": "compute", "gather_facts": False, "roles": [role],
                                              "tasks": [{"copy": {"content": results, "dest": "results.json"}}]}]))
        self.play({"kolla_action": "deploy", "CONFIG_DIR": str(self.directory), "api_interface": "lo",
                   "kolla_internal_vip_address": "192.0.2.250", "docker_runtime_directory": str(self.directory),
                   "ceilometer_ha_force": True,
                   "nova_extra_volumes": ["/etc/a:/etc/a:ro", "", "/nfs:/var/lib/nova/instances/:shared"]})
        mounts, keys = json.loads((self.directory / "results.json").read_text())
        self.assertEqual(mounts, [f"{self.directory}/disk/nova_compute/_data:/var/lib/nova",
                                  "/nfs:/var/lib/nova/instances"])
        self.assertEqual(keys, [{"addresses": ["fd00::1"], "ignore_addresses": []}])
