"""Runs the tasks that check a node, and install or remove its boot safeguards. Needs root."""
import json
import os
import subprocess
from pathlib import Path

from test_plays import ANSIBLE, PlayTest, role_tasks

TOKENS = "[service_user]\nsend_service_user_token = true\n"
GUESTS = "etc/default/libvirt-guests"
SHARE = "mkdir -p share /run/nova-nfs/instances; bindfs -o subtype=glusterfs share /run/nova-nfs/instances"


class Boot(PlayTest):
    DROP_IN = "etc/systemd/system/kolla-nova_compute-container.service.d/ceilometer-ha.conf"
    RULES = "etc/tmpfiles.d/ceilometer-polling-ha.conf"
    NOVA_CONF = "etc/kolla/nova-compute/nova.conf"

    def setUp(self) -> None:
        super().setUp()
        self.write("hosts", "[compute]\non ansible_connection=local ansible_python_interpreter=/usr/bin/python3\n")
        tasks = [role_tasks("check_boot"), role_tasks("safe_boot")]
        self.write("deploy.yml", json.dumps([{"hosts": "on", "gather_facts": False, "tasks": tasks}]))
        for unit in "kolla-nova_compute-container", "kolla-nova_compute_ironic-container":
            self.write(f"etc/systemd/system/{unit}.service", "")
        self.write("etc/fstab", "")
        self.write(self.NOVA_CONF, TOKENS + "[DEFAULT]\n")

    def deploy(self, code: int = 0, before: str = ":", **variables: object) -> str:
        return self.play({"kolla_action": "deploy", "ceilometer_ha_mode": "auto", **variables}, code, before)

    def settings(self, name: str) -> list[str]:
        return [line for line in (self.directory / name).read_text().splitlines() if not line.startswith("#")]

    def assert_only_a_boot_clears_the_flags(self, rules: Path, directories: list[str], domain: str) -> None:
        root = self.directory / "root"
        suffixes = [".xml", ".xml.once"]
        self.write(f"root/{self.RULES}", rules.read_text())
        for directory in directories:
            (root / directory / "autostart").mkdir(parents=True)
            for name in domain, "router":
                self.write(f"root/{directory}/{name}.xml", "<domain/>")
                # As libvirt makes them. Those of a container lead nowhere on its host.
                for suffix in suffixes:
                    (root / directory / f"autostart/{name}{suffix}").symlink_to(f"/etc/libvirt/qemu/{name}.xml")
        for options, left in ([], [domain, "router"]), (["--boot"], ["router"]):
            subprocess.run(["systemd-tmpfiles", f"--root={root}", "--create", "--remove", *options], check=True)
            for directory in directories:
                self.assertCountEqual(os.listdir(root / directory / "autostart"),
                                      [name + suffix for name in left for suffix in suffixes])
                self.assertTrue((root / directory / f"{domain}.xml").exists())

    def etc(self) -> dict[str, bytes | None]:
        """Returns what differs from the machine's own /etc. The overlay makes a directory of its own on demand."""
        paths = (self.directory / "etc").rglob("*")
        return {str(it): it.read_bytes() if it.is_file() else None for it in paths if it.name != "tmpfiles.d"}

    def test_the_autostart_flags_are_cleared_in_the_usual_places(self) -> None:
        self.deploy(kolla_container_engine="podman")
        self.assertFalse((self.directory / self.DROP_IN).exists())
        self.assertCountEqual(self.settings(self.RULES),
                              self.settings(str(ANSIBLE.parent / "tmpfiles.d/ceilometer-polling-ha.conf")))
        volumes = [f"var/lib/{engine}/volumes/nova_libvirt_qemu/_data" for engine in ("docker", "containers/storage")]
        self.assert_only_a_boot_clears_the_flags(self.directory / self.RULES, ["etc/libvirt/qemu", *volumes],
                                                 "instance-0000002a")

    def test_the_safeguards_come_and_go_with_a_mode_that_acts(self) -> None:
        self.write(GUESTS, "#ON_BOOT=ignore\nON_BOOT=start\nON_SHUTDOWN=shutdown\n")
        before = self.etc()
        share = {"before": SHARE, "nova_instance_datadir_volume": "/run/nova-nfs"}
        self.assertIn("changed=0 ", self.deploy(ceilometer_ha_mode="observe", **share))
        self.assertEqual(self.etc(), before)

        self.deploy(ceilometer_ha_mode="approve", **share)
        self.assertEqual(self.settings(GUESTS), ["ON_BOOT=start", "ON_SHUTDOWN=shutdown", "ON_BOOT=ignore"])
        self.assertTrue((self.directory / self.RULES).exists() and (self.directory / self.DROP_IN).exists())

        self.deploy(ceilometer_ha_mode="observe", **share)
        self.assertEqual(self.etc(), before)
        self.assertEqual(self.settings("systemctl.log"), ["daemon-reload"] * 2)

    def test_a_node_follows_the_mode_of_its_cluster(self) -> None:
        self.write(GUESTS, "ON_BOOT=start\n")
        for mode, cluster, acts in ("observe", "east", True), ("observe", "west", False), ("auto", "north", False):
            options = {"decider": {"cluster_modes": "east:approve, north:observe"}, "compute": {"cluster": cluster}}
            self.deploy(before=SHARE, nova_instance_datadir_volume="/run/nova-nfs", ceilometer_ha_mode=mode,
                        ceilometer_ha_options=options)
            self.assertEqual((self.directory / self.RULES).exists(), acts, cluster)
            self.assertEqual("ON_BOOT=ignore" in self.settings(GUESTS), acts, cluster)
            # Another cluster's guest can be evacuated to this node.
            self.assertTrue((self.directory / self.DROP_IN).exists())

    def test_a_domain_that_is_not_novas_must_still_start_at_boot(self) -> None:
        self.write(GUESTS, "ON_BOOT=start\n")
        self.write("etc/systemd/system/multi-user.target.wants/libvirt-guests.service", "")
        qemu = self.directory / "etc/libvirt/qemu"
        (qemu / "autostart").mkdir(parents=True)
        (qemu / "instance-00000001.xml").write_text('<nova:instance xmlns:nova="http://openstack.org/xmlns/libvirt/nova/1.1">')
        for name in "router", "instance-manager", "template":
            (qemu / f"{name}.xml").write_text("<domain/>")
        (qemu / "autostart/instance-manager.xml").symlink_to("../instance-manager.xml")
        running = {"before": "mkdir -p /run/libvirt/qemu; touch /run/libvirt/qemu/router.xml "
                             "/run/libvirt/qemu/instance-00000001.xml", "enable_nova_libvirt_container": False}
        printed = self.deploy(code=2, **running)
        self.assertIn("run `virsh autostart router`", printed)
        self.assertIn("the domain instance-manager is not Nova's", printed)
        self.assertNotIn("the domain template", printed)
        self.assertNotIn("the domain instance-00000001", printed)
        self.assertEqual(self.settings(GUESTS), ["ON_BOOT=start"])

        (qemu / "instance-manager.xml").unlink()
        (qemu / "autostart/router.xml").symlink_to("../router.xml")
        self.deploy(**running)

    def test_nova_must_send_service_tokens_from_nodes_and_controllers(self) -> None:
        self.write(self.NOVA_CONF, "[DEFAULT]\nsend_service_user_token = true\n")
        self.assertIn("set `send_service_user_token = true`", self.deploy(code=2))
        self.deploy(ceilometer_ha_mode="observe")

        check = {"ceilometer_ha_tokens": {"directories": ["/etc/kolla/nova-api", "/etc/kolla/absent"]}}
        tasks = [role_tasks("check_boot", ceilometer_ha_mode="observe"), check]
        self.write("deploy.yml", json.dumps([{"hosts": "on", "gather_facts": False, "tasks": tasks}]))
        self.write("etc/kolla/nova-api/nova.conf", TOKENS.replace("true", "False"))
        self.assertIn("according to /etc/kolla/nova-api/nova.conf", self.play({"kolla_action": "deploy"}, code=2))
        self.write("etc/kolla/nova-api/nova.conf.d/tokens.conf", TOKENS)
        self.play({"kolla_action": "deploy"})

    def test_another_directory_and_other_names_get_rules_of_their_own(self) -> None:
        self.write(self.NOVA_CONF, TOKENS + "[DEFAULT]\ninstance_name_template = %(uuid)s\n")
        self.deploy(docker_runtime_directory="/srv/my docker")
        self.assert_only_a_boot_clears_the_flags(
            self.directory / self.RULES, ["etc/libvirt/qemu", "srv/my docker/volumes/nova_libvirt_qemu/_data"],
            "0a0a0a0a-0000-4000-8000-000000000001")

    def test_nova_compute_depends_on_its_share_also_after_that_is_lost(self) -> None:
        self.deploy(before=SHARE, nova_instance_datadir_volume="/run/nova-nfs")
        unit = r"run-nova\x2dnfs-instances.mount"
        expected = ["[Unit]", "RequiresMountsFor=/run/nova-nfs/instances", f"BindsTo={unit}", f"After={unit}"]
        self.assertEqual(self.settings(self.DROP_IN), expected)
        self.assertEqual(list(self.directory.glob("etc/systemd/system/*.d/*")), [self.directory / self.DROP_IN])
        self.assertIn("changed=0 ", self.deploy(nova_instance_datadir_volume="/run/nova-nfs"))
        self.assertEqual(self.settings(self.DROP_IN), expected)
        self.assertEqual(self.settings("systemctl.log"), ["daemon-reload"])

    def test_a_node_whose_share_is_not_mounted_is_refused(self) -> None:
        self.write("etc/fstab", "filer:/nova /srv/nova nfs4 defaults 0 0\n")
        self.write(self.NOVA_CONF, TOKENS + "[DEFAULT]\nstate_path = /data\n")
        printed = self.deploy(code=2, nova_extra_volumes=["/srv/nova:/data"])
        self.assertIn("/srv/nova holds Nova's instances according to /etc/fstab, but is not mounted", printed)

    def test_a_node_that_resumes_guests_is_refused_outside_observe_mode(self) -> None:
        self.write(self.NOVA_CONF, TOKENS + "[DEFAULT]\nresume_guests_state_on_host_boot = True\n")
        self.assertIn("is true in /etc/kolla/nova-compute/nova.conf", self.deploy(code=2))
        self.assertIn("only when you leave observe mode", self.deploy(ceilometer_ha_mode="observe"))

    def test_a_node_whose_nova_configuration_is_unknown_is_refused_outside_observe_mode(self) -> None:
        (self.directory / self.NOVA_CONF).unlink()
        self.assertIn("found no configuration in /etc/kolla/nova-compute/nova.conf", self.deploy(code=2))
        self.assertIn("compute.nova_config_files", self.deploy(ceilometer_ha_mode="observe"))

    def test_named_nova_files_must_be_readable_and_unambiguous(self) -> None:
        option = "resume_guests_state_on_host_boot"
        self.write("etc/on.conf", f"{TOKENS}[DEFAULT]\n{option} = yes\n")
        self.write("etc/off.d/1.conf", f"[DEFAULT]\r\n{option} = 'Off'\r\n")
        self.write("etc/empty.conf", "# nothing\n")
        self.write("etc/headless.conf", f"{option} = false\n")
        self.write("etc/ceilometer/unclear.conf", f"[DEFAULT]\n{option} = true # for now\n")
        self.write("etc/elsewhere.conf", "[DEFAULT]\ninstances_path = $pybasedir/instances\n")
        cases = {"/etc/on.conf, /etc/off.d": "", "/etc/off.d, /etc/on.conf": "is true in /etc/on.conf",
                 "/etc/off.d, /etc/absent.conf": "failed to read /etc/absent.conf",
                 "/etc/empty.conf": "found no configuration", "/etc/headless.conf": "not a valid INI file",
                 "unclear.conf": "neither true nor false", "/etc/elsewhere.conf": "other than state_path"}
        tasks = [{"block": [role_tasks("check_boot", ceilometer_ha_options={"compute": {"nova_config_files": files}})],
                  "rescue": [{"copy": {"content": "{{ ansible_failed_result.msg }}", "dest": f"refusal-{number}"}}]}
                 for number, files in enumerate(cases)]
        self.write("deploy.yml", json.dumps([{"hosts": "on", "gather_facts": False, "tasks": tasks}]))
        self.deploy()
        for number, (files, expected) in enumerate(cases.items()):
            refusal = self.directory / f"refusal-{number}"
            self.assertEqual(refusal.exists(), bool(expected), files)
            if expected:
                self.assertIn(expected, refusal.read_text())

    def test_a_node_whose_mounts_cannot_be_listed_is_refused(self) -> None:
        self.write_program("findmnt", "echo broken >&2; exit 1")
        self.assertIn("a shared directory would be missed: broken", self.deploy(code=2))
