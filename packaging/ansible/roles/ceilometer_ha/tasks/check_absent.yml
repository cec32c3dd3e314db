---
- name: Refuse a removal while an incident is open
  when: ceilometer_ha_fleet.deciders | length > 0
  block:
    - name: List the incidents
      ansible.builtin.command: compute-ha incidents --format=json --since=1s
      delegate_to: "{{ ceilometer_ha_fleet.deciders | first }}"
      register: ceilometer_ha_incidents
      check_mode: false
      changed_when: false
      failed_when: false

    - name: Check that the incidents could be read
      ansible.builtin.fail:
        msg: "{{ ceilometer_ha_incidents.stderr }}; to remove the programs regardless of open incidents, set ceilometer_ha_force=true"
      when: ceilometer_ha_incidents.rc != 0

    - name: Check that no incident is open
      ansible.builtin.fail:
        msg: >-
          {% for it in blocking %}Incident {{ it.id }} of {{ it.host }} is open ({{ it.state }}). Return the host to service with
          `compute-ha recover {{ it.id }}`, or leave it as it is with `compute-ha abandon {{ it.id }} --reason removal`. {% endfor %}
      vars:
        open: "{{ (ceilometer_ha_incidents.stdout | from_json).incidents | rejectattr('closed_at') | list }}"
        names: "{{ open | map(attribute='host') | list }}"
        # An unreachable host may be any of those that the inventory has under another name.
        unlisted: "{{ names | difference(names | ceilometer_ha_among(groups.all)) if ceilometer_ha_reached != ceilometer_ha_targets else [] }}"
        affected: "{{ names | ceilometer_ha_among(ceilometer_ha_removed) + unlisted }}"
        blocking: "{{ open if ceilometer_ha_fleet.deciders is subset(ceilometer_ha_targets) else open | selectattr('host', 'in', affected) | list }}"
      when: blocking | length > 0
