"""Tests the role's filters, which are pure functions."""
import sys
import unittest
from ipaddress import ip_interface
from pathlib import Path

import yaml

sys.path.insert(0, str(Path(__file__).parents[2] / "packaging/ansible/roles/ceilometer_ha/filter_plugins"))

from ceilometer_ha_brokers import cells, transport_urls  # noqa: E402
from ceilometer_ha_ceph import ceph_login, monitors  # noqa: E402
from ceilometer_ha_checks import node_failures  # noqa: E402
from ceilometer_ha_fleet import devices, fleet, scrape_jobs  # noqa: E402
from ceilometer_ha_network import collectors, network  # noqa: E402
from ceilometer_ha_options import in_own_terms  # noqa: E402


def host(name, interfaces, **variables):
    facts = {"nodename": name, "interfaces": list(interfaces)}
    for device, texts in interfaces.items():
        found = [ip_interface(it) for it in texts.split()]
        v4 = [{"address": str(it.ip), "netmask": str(it.netmask)} for it in found if it.version == 4]
        v6 = [{"address": str(it.ip), "prefix": it.network.prefixlen, "scope": "host" if it.is_loopback else "global"}
              for it in found if it.version == 6]
        facts[device.replace("-", "_")] = {"ipv4": [*v4, {}][0], "ipv4_secondaries": v4[1:], "ipv6": v6}
    return network({"ansible_facts": facts, **variables}, True, name.startswith("ctl"))


def machine(name, number, **variables):
    return host(name, {"eth0": f"192.0.2.{number}/24", "br-0a1b": "172.18.0.1/16", "docker0": "172.17.0.1/16",
                       "eth1": f"203.0.113.{number}/24", "eth2": f"198.51.100.{number}/24"}, **variables)


class Addresses(unittest.TestCase):
    def test_address_is_the_one_that_kolla_ansible_chooses(self):
        for texts, family, expected in [
                ("127.0.0.1/8 192.0.2.1/32", "ipv4", "192.0.2.1"),
                ("127.0.0.1/8 192.0.2.250/32 192.0.2.1/32", "ipv4", "192.0.2.1"),
                ("127.0.0.1/8", "ipv4", "127.0.0.1"),
                ("192.0.2.250/24", "ipv4", "192.0.2.250"),
                ("::1/128 2001:db8::250/128 2001:db8::1/128", "IPv6", "[2001:db8::1]")]:
            found = host("ctl", {"br-api": texts}, api_interface="br-api", network_address_family=family,
                         kolla_internal_vip_address="192.0.2.250", kolla_external_vip_address="2001:DB8:0::250")
            self.assertEqual(found["api"], expected, texts)

    def test_single_address_may_be_virtual_unless_the_virtual_ones_are_known(self):
        found = host("ctl", {"eth0": "2001:db8::250/128 2001:db8::1/64"}, network_address_family="ipv6")
        self.assertEqual(found["api"], "[2001:db8::1]")

    def test_an_interface_without_an_address_is_missing(self):
        self.assertEqual(host("node", {"eth1": "2001:db8::21/64"}, api_interface="eth1")["missing"], ["eth1"])

    def test_readings_take_one_more_shared_network(self):
        for storage, variables, second in [
                (["198.51.100.10"], {}, ["198.51.100.11"]),
                ([], {}, ["203.0.113.11"]),
                ([], {"storage_interface": "eth2"}, ["198.51.100.11"]),
                ([], {"kolla_external_vip_interface": "eth1"}, ["198.51.100.11"]),
                (["198.51.100.10"], {"ceilometer_ha_further_interfaces": ["eth1"]}, ["203.0.113.11"]),
                (["198.51.100.10"], {"ceilometer_ha_further_interfaces": []}, [])]:
            found = collectors(machine("node", 21, **variables), [machine("ctl", 11, **variables)], storage, [])
            self.assertEqual(found, ["192.0.2.11", *second], variables)

    def test_unreachable_controller_keeps_the_addresses_that_the_node_can_reach(self):
        installed = ["192.0.2.11", "192.0.2.12", "198.51.100.11", "198.51.100.12"]
        controllers, storage = [machine("ctl-2", 12)], ["198.51.100.10"]
        self.assertEqual(collectors(machine("node", 21), controllers, storage, installed), installed)
        single = host("node", {"eth0": "192.0.2.21/24"})
        self.assertEqual(collectors(single, controllers, storage, installed), installed[:2])


def controller(mode, time, is_configured=True):
    return {"is_configured": is_configured, "has_keys": True, "has_decider": True,
            "files": {"ceilometer_ha.conf": time, "collector/host_keys": time}, "settings": {"mode": mode}}


def bmcs(**addresses):
    levels = {name: {"levels": [{"agent": "fence_ipmilan", "ip": it, "password": "0123"}]}
              for name, it in addresses.items()}
    return yaml.safe_dump({"hosts": levels})


class Fleet(unittest.TestCase):
    def test_outdated_or_replaced_controller_does_not_set_the_mode_or_the_keys(self):
        results = {"new": controller("observe", 9, False), "old": controller("auto", 1),
                   "current": controller("approve", 5), "off": {"unreachable": True}}
        found = fleet(results, list(results), list(results), False)
        self.assertEqual(found["settings"]["mode"], "approve")
        self.assertEqual(found["newest"]["collector/host_keys"], "current")
        self.assertEqual((found["skipped"], found["errors"]), (["off"], []))
        self.assertEqual(fleet(results, list(results), ["node"], False)["source"], "current")
        self.assertEqual(fleet(results, list(results), ["current"], True)["source"], "old")

    def test_failure_on_a_reachable_host_is_no_outage(self):
        found = fleet({"ctl": {"failed": True, "msg": "Missing sudo password"}}, ["ctl"], ["ctl"], False)
        self.assertEqual((found["skipped"], found["errors"]), ([], ["ctl: Missing sudo password "]))

    def test_fence_device_is_kept_until_its_host_or_its_address_is_gone(self):
        both = bmcs(a="192.0.2.1", b="192.0.2.2")
        for imported, nodes, removed, is_complete, expected, unmatched in [
                (bmcs(a="192.0.2.1"), ["a"], [], False, both, []),
                (bmcs(a="192.0.2.1"), ["a", "B.example"], [], True, both, ["b"]),
                (bmcs(a="192.0.2.1"), ["a"], [], True, bmcs(a="192.0.2.1"), []),
                (bmcs(a="192.0.2.2"), ["a"], [], False, bmcs(a="192.0.2.2"), []),
                ("", ["b"], ["b"], False, bmcs(a="192.0.2.1"), [])]:
            merged = devices(both, imported, nodes, removed, is_complete)
            self.assertEqual(yaml.safe_load(merged["text"]), yaml.safe_load(expected))
            self.assertEqual(merged["unmatched"], unmatched)

    def test_ceph_level_is_added_to_new_files_and_kept_as_it_is_in_others(self):
        plain = bmcs(a="192.0.2.1", b="192.0.2.2")
        fenced = devices("", plain, ["a", "b"], [], True, "yes")["text"]
        self.assertNotIn("&", fenced)
        for installed, choice, count in [("", "keep", 2), (plain, "keep", 0), (fenced, "keep", 2), (plain, "yes", 2),
                                         (fenced, "yes", 2), (fenced, "no", 0), ("", "no", 0)]:
            hosts = yaml.safe_load(devices(installed, plain, ["a", "b"], [], True, choice)["text"])["hosts"]
            added = [it["levels"][1:] for it in hosts.values() if it["levels"][1:]]
            self.assertEqual(added, [[{"ceph": "main"}]] * count)

    def test_host_without_a_bmc_has_only_the_ceph_level_while_it_is_listed(self):
        one = bmcs(a="192.0.2.1")
        installed = devices(one, one, ["a", "c"], [], True, "keep", ["c"])["text"]
        self.assertEqual(yaml.safe_load(installed)["hosts"],
                         {**yaml.safe_load(one)["hosts"], "c": {"levels": [{"ceph": "main"}]}})
        merged = devices(installed, one, ["a", "c"], [], True, "keep")
        self.assertEqual((yaml.safe_load(merged["text"]), merged["unmatched"]), (yaml.safe_load(one), []))

    def test_ceph_addresses_follow_the_variables_of_the_deployed_nodes(self):
        def last_levels(text):
            return [it["levels"][-1] for it in yaml.safe_load(text)["hosts"].values()]

        both, keys = bmcs(a="192.0.2.1", b="192.0.2.2"), {"addresses": ["fd00::1"], "ignore_addresses": []}
        listed = {"ceph": "main", "addresses": ["fd00::1"]}
        installed = devices("", both, ["a", "b", "c"], [], True, "yes", ["c"], dict.fromkeys("abc", keys))["text"]
        self.assertEqual(last_levels(installed), [listed] * 3)
        self.assertNotIn("&", installed)
        limited = devices(installed, both, ["a"], [], False, "keep", ["c"], {"a": {"addresses": []}})["text"]
        self.assertEqual(last_levels(limited), [{"ceph": "main"}, listed, listed])

    def test_unread_hosts_stay_scrape_targets(self):
        first, second, old, new = (machine(*it) for it in [("ctl-1", 11), ("ctl-2", 12), ("old", 21), ("new", 22)])
        installed = yaml.safe_dump(scrape_jobs("", [first, second, old], [first, second], []))
        jobs = scrape_jobs(installed, [second, new], [second], ["old"])["scrape_configs"]
        self.assertEqual([[it["targets"][0][8:] for it in job["static_configs"]] for job in jobs],
                         [["11:9180", "12:9180", "22:9180"], ["11:9181", "12:9181"], ["11:9182", "12:9182"]])


class Ceph(unittest.TestCase):
    def test_monitors_are_read_in_each_spelling(self):
        for text in ("mon_host = a,b", "\tmon host=a,b # old\r\n", 'mon-host = "a,b" ; old',
                     "mon_host=c\nmon_host=a,b"):
            self.assertEqual(monitors([f"[global]\n{text}", "mon_host = a,b", "# mon_host = d"]), ["a,b"])
        self.assertEqual(monitors(["mon_host = a;b", "mon_host = [v2:c:3300/0]"]), ["[v2:c:3300/0]", "a;b"])

    def test_login_takes_only_the_key_of_the_decider(self):
        keyring = '[client.compute-ha]\r\n\tkey = AQ+/x==\r\n\tcaps mon = "allow r"\r\n'
        self.assertEqual(ceph_login(keyring, "a").splitlines()[1:],
                         ["[client.compute-ha]", "mon_host = a", "key = AQ+/x=="])
        with_admin = keyring + "[client.admin]\nkey = AQ"
        for wrong in keyring.replace("compute-ha", "admin"), with_admin, "[client.compute-ha]":
            with self.assertRaisesRegex(ValueError, "key of client.compute-ha and no other"):
                ceph_login(wrong, "a")


class Brokers(unittest.TestCase):
    GROUPS = {"rabbitmq": ["ctl-2", "ctl-1"], "east-rabbitmq": ["east-1"]}
    ADDRESSES = {"ctl-1": "192.0.2.11", "ctl-2": "192.0.2.12", "east-1": "[2001:db8::1]"}

    def urls(self, nodes: list[dict], off: tuple[str, ...] = (), installed: tuple[dict, ...] = ()) -> list[str]:
        addresses = {name: address for name, address in self.ADDRESSES.items() if name not in off}
        return transport_urls(cells(nodes, self.GROUPS), addresses, installed, "u:p", "/ca.pem")

    def test_each_cell_has_one_url(self) -> None:
        east = {"nova_cell_name": "east", "nova_cell_rpc_group_name": "east-rabbitmq", "rabbitmq_enable_tls": "yes"}
        self.assertEqual(self.urls([{}, east, {"nova_cell_name": "west", "om_rpc_port": "5673"}, east, {}]), [
            "rabbit://u:p@192.0.2.11:5672,u:p@192.0.2.12:5672//",
            "rabbit://u:p@192.0.2.11:5673,u:p@192.0.2.12:5673/nova_west",
            "rabbit://u:p@[2001:db8::1]:5671/nova_east?ssl=true&ssl_ca_file=/ca.pem"])

    def test_an_external_broker_leaves_all_cells_to_the_operator(self) -> None:
        for external in {"enable_rabbitmq": "no"}, {"nova_cell_rpc_transport_url": "x"}, {"om_rpc_group": "none"}:
            self.assertEqual(self.urls([{}, external]), [], external)

    def test_installed_servers_stand_in_only_for_unreachable_members(self) -> None:
        installed = ({"vhost": "/", "servers": ["192.0.2.11:5672", "192.0.2.99:5672"]},
                     {"vhost": "nova_east", "servers": ["192.0.2.11:5672", "192.0.2.98:5672"]})
        kept = ["rabbit://u:p@192.0.2.11:5672,u:p@192.0.2.99:5672//"]
        self.assertEqual(self.urls([{}], ("ctl-2",), installed), kept)
        self.assertEqual(self.urls([{}], ("ctl-1", "ctl-2"), installed), kept)
        self.assertEqual(self.urls([{}], (), installed), self.urls([{}]))
        self.assertEqual(self.urls([{}], ("ctl-1", "ctl-2")), [])


class Checks(unittest.TestCase):
    def test_only_failures_that_an_outage_explains_are_excused(self):
        for failed, all_are_up, count in [
                ({"publisher": "udp://192.0.2.12:4953", "agent": ""}, False, 0),
                ({"publisher": "udp://192.0.2.12:4953"}, True, 1),
                ({"publisher": "udp://[2001:db8::11]:4953", "agent": ""}, False, 2),
                ({"gateway": "198.51.100.12", "storage": "", "libvirt": ""}, False, 2)]:
            findings = [{"code": "", "check": check, "subject": subject, "verdict": "fail", "found": "", "advice": ""}
                        for check, subject in failed.items()]
            self.assertEqual(len(node_failures({"findings": findings}, ["[2001:db8::11]"], all_are_up)), count, failed)

    def test_an_unready_agent_is_excused_although_the_stopped_collector_did_not_refuse_the_test(self):
        for destination, all_are_up, count in [
                ("udp://192.0.2.12:4953", False, 0),
                ("udp://192.0.2.12:4953", True, 1),
                ("udp://192.0.2.11:4953", False, 1),
                ("notifier://?topic=ha", False, 1)]:
            findings = [{"check": "publisher", "subject": destination, "verdict": "pass"},
                        {"code": "", "check": "agent", "subject": "", "verdict": "fail", "found": "", "advice": ""}]
            self.assertEqual(len(node_failures({"findings": findings}, ["192.0.2.11"], all_are_up)), count, destination)

    def test_a_missing_safeguard_is_left_to_the_last_play(self):
        finding = {"code": "mount_dependency_missing", "check": "libvirt", "subject": "", "verdict": "fail"}
        self.assertEqual(node_failures({"findings": [finding]}, [], True), [])

    def test_advice_names_the_roles_variables(self):
        for advice, expected in [
                ("then set `[decider] mode = auto`", "then set `ceilometer_ha_mode: auto`"),
                ("set [decider] mode or cluster_modes", "set ceilometer_ha_mode or cluster_modes"),
                ("raise `[compute] ping_count`", "raise `ceilometer_ha_options.compute.ping_count`"),
                ("set `[mysqld] sync_binlog = 1`", "set `[mysqld] sync_binlog = 1`")]:
            self.assertEqual(in_own_terms(advice), expected)
