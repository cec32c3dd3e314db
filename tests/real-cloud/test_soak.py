"""Tests the soak's plans and oracles without a cloud. tests/quick/soak.rs runs this file."""
import json
import tempfile
import time
import unittest
from pathlib import Path
from types import SimpleNamespace
from unittest import mock

from realcloud import faults, resources, verify
from realcloud.layout import NODES, STORAGE, Lab
from realcloud.soak import damage, episode, notice, person, plan, safety
from realcloud.soak.stage import Disruption, SentRequest, Stage
from realcloud.soak.timeline import Timeline
from realcloud.soak.watch import Claim, Migration, NovaState, Server, Service

PLANS = [plan.draw(seed, is_converged) for seed in range(500) for is_converged in (False, True)]
WEB = {"id": "web", "OS-EXT-SRV-ATTR:instance_name": "instance-1"}
MAC = "fa:16:3e:00:00:01"


class Plans(unittest.TestCase):
    def test_a_seed_gives_one_plan(self):
        self.assertEqual(plan.draw(7, False), plan.draw(7, False))
        self.assertNotEqual(plan.draw(7, False).faults, plan.draw(8, False).faults)

    def test_every_fault_and_request_is_drawn(self):
        drawn = {fault.kind for episode in PLANS for fault in episode.faults}
        # The first is combined with the others, and the second needs a shared directory. The third serves
        # only to time a reboot, and after the last a host rightly stays off.
        self.assertEqual(faults.FAULTS.keys() - drawn, {"bmc-loss", "mount-loss", "reset", "switched-off"})
        self.assertTrue(any(fault.loses_bmc for episode in PLANS for fault in episode.faults))
        self.assertEqual({request.kind for episode in PLANS for request in episode.requests}, set(plan.REQUESTS))

    def test_no_outage_destroys_the_osd_in_memory_or_hits_a_failing_node(self):
        for drawn in PLANS:
            for outage in drawn.outages:
                self.assertNotEqual((outage.machine, outage.service, outage.action), (STORAGE, "ceph-osd", "kill"))
                self.assertNotIn(outage.machine, drawn.failing_nodes)


class FakeClient:
    def __init__(self, actions=()):
        self.history = [{"action": action, "user_id": user, "message": None, "start_time": "1970-01-01T00:02:00"}
                        for action, user in actions]

    def actions(self, server):
        return self.history

    def get(self, service, path):
        return {"users": [{"id": "decider"}], "ports": [{"mac_address": MAC}]}


def nova_state(at, is_forced_down=False):
    services = {node: Service(is_forced_down, False, True) for node in NODES}
    return NovaState(at, services, {"web": Server("web", "node-1", "active", None)}, {})


class Oracles(unittest.TestCase):
    def setUp(self):
        self.lab = Lab(Path(self.enterContext(tempfile.TemporaryDirectory())))
        self.lab.acks.mkdir(parents=True)
        self.lab.answers.mkdir()
        self.watch = SimpleNamespace(began=0, history=[nova_state(at) for at in range(0, 300, 2)], nova=nova_state(300))
        self.stage = Stage(self.lab, Timeline(time.time()), self.watch)

    def is_off_a_breach(self, *disruptions):
        self.lab.events.write_text("100 bmc-off node-1 0\n")
        self.stage.disruptions = list(disruptions)
        return bool(safety.power_breaches(self.stage))

    def test_an_off_needs_a_current_fault_that_stops_the_hosts_guests(self):
        self.assertFalse(self.is_off_a_breach(Disruption("node-1", "freeze", 50)))
        self.assertFalse(self.is_off_a_breach(Disruption("node-1", "storage-cut", 50, 95)))
        self.assertTrue(self.is_off_a_breach())
        self.assertTrue(self.is_off_a_breach(Disruption("node-1", "storage-cut", 10, 60)))
        self.assertTrue(self.is_off_a_breach(Disruption("node-2", "freeze", 50)))
        for harmless in "management-cut", "daemons-hang", "qemu-crash", "nova-compute", plan.CABLES:
            self.assertTrue(self.is_off_a_breach(Disruption("node-1", harmless, 50)), harmless)

    def test_a_host_that_is_still_fenced_may_be_switched_off_again(self):
        self.watch.history = [nova_state(90, is_forced_down=True)]
        self.assertFalse(self.is_off_a_breach())

    def is_unnoticed(self, runs, calls=(), wishes=(), disruptions=()):
        """The episode ends at 1000 s. Each run is a range of seconds in which the guest writes."""
        writes = [at for run in runs for at in run]
        (self.lab.acks / "web").write_text("".join(f"{at} node-1 ack boot {at} 1\n" for at in writes))
        self.lab.notifications.write_text("".join(
            json.dumps({"time": at, "kind": kind, "host": host, "message": message, "text": message}) + "\n"
            for at, kind, host, message in calls))
        client = FakeClient()
        client.history = [{"action": action, "user_id": user, "start_time": time.strftime("%FT%T", time.gmtime(at))}
                          for at, action, user in reversed([(0, "create", "owner"), *wishes])]
        self.stage.disruptions = list(disruptions)
        with mock.patch("time.time", return_value=1000):
            return bool(notice.breaches(self.stage, client))

    def test_a_guest_may_be_down_for_six_minutes_and_a_short_run_does_not_restart_them(self):
        self.assertFalse(self.is_unnoticed([range(100), range(450, 1000)]))
        self.assertTrue(self.is_unnoticed([range(100), range(470, 1000)]))
        self.assertTrue(self.is_unnoticed([range(100)]))
        self.assertTrue(self.is_unnoticed([range(100), range(300, 320), range(500, 1000)]))
        self.assertFalse(self.is_unnoticed([range(100), range(300, 340), range(500, 1000)]))

    def test_only_a_timely_call_about_the_guest_or_its_host_counts(self):
        self.assertFalse(self.is_unnoticed([range(100)], [(450, "needs_operator", "node-1", "approval")]))
        self.assertFalse(self.is_unnoticed([range(100)], [(450, "needs_operator", "node-2", "web: down")]))
        for call in [(470, "needs_operator", "node-1", ""), (50, "needs_operator", "node-1", ""),
                     (450, "needs_operator", "node-2", "db: down"), (110, "opened", "node-1", "")]:
            self.assertTrue(self.is_unnoticed([range(100)], [call]), call)

    def test_only_the_owners_wish_excuses_a_guest_and_only_until_the_next(self):
        self.assertFalse(self.is_unnoticed([range(100)], wishes=[(99, "stop", "owner")]))
        self.assertFalse(self.is_unnoticed([range(100)], wishes=[(200, "delete", "owner")]))
        self.assertTrue(self.is_unnoticed([range(100)], wishes=[(110, "stop", "nova")]))
        self.assertFalse(self.is_unnoticed([range(100)], wishes=[(99, "stop", "owner"), (700, "start", "owner")]))
        self.assertTrue(self.is_unnoticed([range(100)], wishes=[(99, "stop", "owner"), (600, "start", "owner")]))

    def test_time_does_not_count_while_the_deciders_have_no_database(self):
        runs = [range(100), range(500, 1000)]
        self.assertFalse(self.is_unnoticed(runs, disruptions=[Disruption("ctl-1", "mariadb", 120, 180)]))
        self.assertTrue(self.is_unnoticed(runs, disruptions=[Disruption("ctl-1", "nova-api", 120, 180)]))

    def is_claim_true(self, writes, answers):
        (self.lab.acks / "web").write_text("".join(f"{at} node-1 ack boot {at} 1\n" for at in writes))
        (self.lab.answers / MAC).write_text("".join(f"{at}\n" for at in answers))
        return safety.is_guest_claim_true(self.stage, FakeClient(), Claim(100, 1, "web"), {"web": WEB})

    def test_a_recovered_guest_must_write_and_answer(self):
        self.assertTrue(self.is_claim_true(writes=[99], answers=[99]))
        self.assertFalse(self.is_claim_true(writes=[20], answers=[99]))
        self.assertFalse(self.is_claim_true(writes=[99], answers=[20, 200]))

    def test_a_slow_boot_counts_only_if_its_qemu_ran_at_the_claim(self):
        log = self.lab.root("node-1") / "var/log/libvirt/qemu/instance-1.log"
        log.parent.mkdir(parents=True)
        log.write_text("1970-01-01 00:01:00.000+0000: starting up libvirt\n")
        self.assertTrue(self.is_claim_true(writes=[150], answers=[149]))
        log.write_text("1970-01-01 00:02:00.000+0000: starting up libvirt\n")
        self.assertFalse(self.is_claim_true(writes=[150], answers=[149]))

    def is_blamed_on_openstack(self, disruption, is_downtime, actions=()):
        self.stage.requests = [SentRequest("web", "migrate", 100)]
        self.stage.disruptions = [disruption]
        found = damage.Damage("broken", "web", is_downtime)
        return damage.openstack_evidence(self.stage, FakeClient(actions), found) is not None

    def test_openstack_is_blamed_only_for_an_interrupted_request_that_the_decider_left_alone(self):
        broker = Disruption("ctl-1", "rabbitmq", 105, 120)
        self.assertTrue(self.is_blamed_on_openstack(broker, True))
        self.assertFalse(self.is_blamed_on_openstack(broker, True, [("evacuate", "decider")]))
        self.assertFalse(self.is_blamed_on_openstack(Disruption("ctl-1", "rabbitmq", 10, 20), True))
        self.assertFalse(self.is_blamed_on_openstack(Disruption("ctl-1", "decider", 105, 120), True))
        self.assertFalse(self.is_blamed_on_openstack(Disruption("node-3", "power-loss", 105, 120), True))

    def has_lost_its_host(self, *acks):
        self.stage.disruptions = [Disruption("node-1", "power-loss", 105, 120)]
        (self.lab.acks / "web").write_text("".join(f"{at} {node} ack {boot} {at} 1\n" for at, node, boot in acks))
        return damage.has_lost_its_host(self.stage, "web")

    def test_only_a_guest_that_has_run_elsewhere_since_before_the_fault_has_not_lost_its_host(self):
        now = int(time.time())
        self.assertFalse(self.has_lost_its_host((104, "node-2", "first"), (now, "node-2", "first")))
        self.assertTrue(self.has_lost_its_host((104, "node-1", "first"), (now, "node-2", "first")))
        self.assertTrue(self.has_lost_its_host((104, "node-2", "first"), (now, "node-2", "second")))
        self.assertTrue(self.has_lost_its_host((104, "node-2", "first")))

    def test_a_guest_that_keeps_running_after_the_repair_has_not_lost_its_host(self):
        before = (104, "node-1", "first")
        self.assertFalse(self.has_lost_its_host(before, (140, "node-1", "first")))
        self.assertTrue(self.has_lost_its_host(before, (121, "node-1", "first")))
        self.assertTrue(self.has_lost_its_host(before, (140, "node-1", "second")))

    def test_a_guest_that_survives_until_its_host_is_switched_off_has_lost_its_host(self):
        self.lab.events.write_text("141 bmc-off node-1 0\n")
        self.assertTrue(self.has_lost_its_host((104, "node-1", "first"), (140, "node-1", "first")))

    def test_a_guest_that_survives_until_its_host_is_forced_down_has_lost_its_host(self):
        self.watch.history.append(nova_state(300, is_forced_down=True))
        self.assertTrue(self.has_lost_its_host((104, "node-1", "first"), (140, "node-1", "first")))

    def remaining_damage(self, lasts_seconds):
        clock = SimpleNamespace(now=0)

        def wait(seconds):
            clock.now += seconds

        def find_all(stage):
            is_over = clock.now > lasts_seconds
            return [] if is_over else [damage.Damage("it is rebooting", "web", evidence="its reboot met a fault")]

        stage = SimpleNamespace(wait=wait, timeline=mock.Mock())
        with (mock.patch.object(episode, "time", SimpleNamespace(time=lambda: clock.now)),
              mock.patch.object(episode, "person"),
              mock.patch.multiple(damage, host_damage=lambda stage: [], find_all=find_all)):
            return episode.settle(stage, repaired_at=0)

    def test_a_soft_reboot_that_the_guest_ignores_is_no_damage(self):
        self.assertEqual(self.remaining_damage(lasts_seconds=150), [])
        self.assertEqual(len(self.remaining_damage(lasts_seconds=400)), 1)

    def test_a_refused_request_explains_no_damage(self):
        self.stage.requests = [SentRequest("web", "snapshot", 100, is_refused=True)]
        self.stage.disruptions = [Disruption("ctl-1", "rabbitmq", 105, 120)]
        self.assertIsNone(damage.openstack_evidence(self.stage, FakeClient(()), damage.Damage("broken", "web")))

    def is_allocation_held_by(self, kind, status, source="node-1"):
        self.watch.nova.migrations[1] = Migration("record", "web", kind, source, "node-2", status)
        return damage.is_owner_moving(self.stage, "web", "node-1")

    def test_only_an_owners_open_migration_from_the_host_explains_a_missing_allocation(self):
        self.assertTrue(self.is_allocation_held_by("resize", "migrating"))
        self.assertFalse(self.is_allocation_held_by("resize", "error"))
        self.assertFalse(self.is_allocation_held_by("resize", "migrating", source="node-3"))
        self.assertFalse(self.is_allocation_held_by("evacuation", "pre-migrating"))

    def test_only_a_failed_rebuild_without_a_move_explains_a_lost_allocation(self):
        def is_explained(action, message, allocations):
            client = SimpleNamespace(get=lambda service, path: {"allocations": allocations})
            return damage.has_rebuild_lost_allocation(self.stage, client, WEB, [{"action": action, "message": message}])

        self.assertTrue(is_explained("rebuild", "Error", {}))
        self.assertFalse(is_explained("rebuild", "Error", {"provider": {}}))
        self.assertFalse(is_explained("rebuild", None, {}))
        self.assertFalse(is_explained("reboot", "Error", {}))
        self.watch.nova.migrations[1] = Migration("record", "web", "evacuation", "node-1", "node-2", "done")
        self.assertFalse(is_explained("rebuild", "Error", {}))

    def test_only_the_matching_request_without_a_move_explains_a_volumes_status(self):
        self.stage.requests = [SentRequest("web", "detach", 100), SentRequest("web", "attach", 101, is_refused=True)]
        self.assertTrue(damage.has_owner_left_status(self.stage, "web", "detaching"))
        self.assertFalse(damage.has_owner_left_status(self.stage, "web", "attaching"))
        self.assertFalse(damage.has_owner_left_status(self.stage, "web", "error"))
        self.assertFalse(damage.has_owner_left_status(self.stage, "db", "detaching"))
        self.watch.nova.migrations[1] = Migration("record", "web", "evacuation", "node-1", "node-2", "error")
        self.assertFalse(damage.has_owner_left_status(self.stage, "web", "detaching"))

    def test_a_failed_delete_can_be_openstacks_damage_only_without_a_fence(self):
        server = {"id": "web", "name": "web", "user_id": "owner", "status": "ERROR"}
        client = FakeClient([("delete", "owner")])
        self.stage.requests = [SentRequest("web", "delete", 100)]
        self.stage.disruptions = [Disruption("node-1", "power-loss", 60, 80),
                                  Disruption("ctl-1", "placement", 100, 107)]

        def is_excused():
            [found] = damage.guest_damage(self.stage, client, server)
            return damage.openstack_evidence(self.stage, client, found) is not None

        self.assertTrue(is_excused())
        self.watch.history.append(nova_state(70, is_forced_down=True))
        self.assertFalse(is_excused())

    def test_openstack_is_never_blamed_for_a_guest_that_is_down_after_its_host_failed(self):
        power_loss = Disruption("node-1", "power-loss", 105, 120)
        self.assertFalse(self.is_blamed_on_openstack(power_loss, is_downtime=True))
        self.assertTrue(self.is_blamed_on_openstack(power_loss, is_downtime=False))

    def test_lost_writes_and_second_writers_are_found(self):
        old = [verify.Ack(at, "node-1", "old", at, 1) for at in range(3)]
        new = [verify.Ack(10, "node-2", "new", 3, 1)]
        journal = {0: "old", 1: "old", 2: "old", 3: "new"}
        self.assertEqual(verify.judge_disks(old + new, {"disk": journal}).problems, [])
        self.assertIn("1 lost", verify.judge_disks(old + new, {"disk": journal | {2: "other"}}).summary)
        self.assertIn("1 double", verify.judge_disks(old + new, {"disk": journal | {4: "old"}}).summary)


class Leftovers(unittest.TestCase):
    def problems(self, volumes, binding_status):
        answer = {"volumeAttachments": [{"volumeId": "root"}], "ports": [{"id": "p1"}],
                  "bindings": [{"host": "n2", "status": binding_status}]}
        client = SimpleNamespace(get=lambda service, path: answer)
        server = {"id": "web", "os-extended-volumes:volumes_attached": [{"id": volume} for volume in volumes]}
        return resources.owners_leftovers(client, server)

    def test_a_volume_without_an_attachment_is_found(self):
        self.assertEqual(self.problems(["root"], "ACTIVE"), [])
        self.assertEqual(self.problems(["root", "spare"], "ACTIVE"), ["volume spare is listed, but has no attachment"])

    def test_an_inactive_binding_is_found(self):
        self.assertEqual(self.problems(["root"], "INACTIVE"), ["port p1 has an inactive binding to n2"])


class Person(unittest.TestCase):
    def test_only_the_printed_commands_that_change_something_are_run(self):
        approval = "fencing needs approval (operator); check `compute-ha explain n1`, then run `compute-ha approve 4`"
        self.assertEqual(person.commands_in(approval), ["compute-ha approve 4"])
        queue = ("run `rabbitmqctl purge_queue compute.n1` in Nova's virtual host on its broker, and the same for "
                 "`compute-alt.n1` since Nova 2026.1, then `compute-ha recover 1 --queue-purged`")
        self.assertEqual(person.commands_in(queue), [
            "rabbitmqctl purge_queue compute.n1", "rabbitmqctl purge_queue compute-alt.n1",
            "compute-ha recover 1 --queue-purged"])

    def test_a_queue_is_purged_only_once_its_host_has_been_off_for_five_minutes(self):
        def is_too_early(*history: tuple[int, str]) -> bool:
            events = [verify.Event(time.time() - age, action, "n1", 0) for age, action in history]
            return person.is_too_early(events, "n1", ["rabbitmqctl purge_queue compute.n1"])

        self.assertFalse(is_too_early((310, "power-loss"), (20, "bmc-off")))
        self.assertTrue(is_too_early((290, "power-loss")))
        self.assertTrue(is_too_early((900, "storage-cut")))
        self.assertTrue(is_too_early((900, "power-cord"), (400, "power-on"), (290, "bmc-off")))
        self.assertFalse(person.is_too_early([], "n1", ["compute-ha approve 1"]))

    def test_a_leftover_domain_is_removed_on_its_host(self):
        failure = ("web: the evacuation failed; then run `compute-ha approve 1` (web: migration 1 to n2 failed, and n2 "
                   "has a paused domain of it; unless nova-compute there is still working on it, delete its Open "
                   "vSwitch ports and run `virsh destroy vm1; virsh undefine --nvram vm1` there)")
        self.assertEqual(person.commands_in(failure), ["remove domain vm1 on n2"])

    def test_every_blocked_instance_is_repaired_at_once(self):
        details = [f"n2 has a paused domain of it; run `virsh destroy {name}; virsh undefine {name}` there"
                   for name in ("vm1", "vm2")]
        incident = {"host": "n1", "instances": [{"detail": detail} for detail in [*details, "running on n3", None]]}
        need = {"code": "instance_blocked", "message": f"web, db: not progressing (web: {details[0]})"}
        stage = SimpleNamespace(watch=SimpleNamespace(nova=nova_state(0)))
        commands = person.commands_for(stage, incident, need)
        self.assertEqual(commands, ["remove domain vm1 on n2", "remove domain vm2 on n2"])

    def test_a_disconnected_volume_is_refreshed_instead_of_approved(self):
        need = ("web: not running as it should (web: its volume v1 is not attached to n1; stop it, and start it only "
                "after `nova-manage volume_attachment refresh`); check the guest, then run `compute-ha approve 1`")
        self.assertEqual(person.commands_in(need), ["refresh volume v1"])

    def test_a_live_migrations_leftovers_are_removed(self):
        need = ("web: not evacuated (web: a failed move has left its volume v1 attached twice; it is evacuated after "
                "`openstack volume attachment delete a1`)")
        self.assertEqual(person.commands_in(need), ["remove leftovers of v1"])

    def test_a_port_with_a_leftover_binding_is_released(self):
        need = ("web: the evacuation is not progressing (web: a live migration has left its port a "
                "binding to n2; with the role service, delete that binding, and run `openstack port set --host n3 p1`)")
        self.assertEqual(person.commands_in(need), ["release port p1"])

    def test_a_guest_on_a_failed_migrations_destination_is_rebooted(self):
        message = "web: not usable (web: Nova has it on n2; check it, then run `openstack server reboot --hard 1f`)"
        self.assertEqual(person.commands_in(message), ["openstack server reboot --hard 1f"])

    def test_only_a_delete_that_ceph_has_refused_is_repeated(self):
        def failed_with(message):
            return {"fault": {"message": message}, "OS-EXT-STS:task_state": None}

        delete = [{"action": "delete", "message": "Error"}]
        self.assertTrue(person.has_met_the_blocklist(failed_with("ConnectionShutdown"), delete))
        self.assertFalse(person.has_met_the_blocklist(failed_with("ImageBusy"), delete))
        self.assertFalse(person.has_met_the_blocklist(failed_with("ConnectionShutdown"), []))


if __name__ == "__main__":
    unittest.main()
