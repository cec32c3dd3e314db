# Deploys ceilometer-ha, from a plain inventory or with `kolla-ansible deploy --playbook`.
# See docs/guide/get-protected.md and docs/guide/routine.md.
---
- name: Check the input before anything changes
  hosts: &all "{{ groups.controllers | default(groups.control | default([])) + groups.computes | default(groups.compute | default([])) }}"
  any_errors_fatal: true
  become: true
  gather_facts: false
  roles:
    - {role: ceilometer_ha, ceilometer_ha_stage: prepare}

- name: Deploy the controllers
  hosts: "{{ groups.controllers | default(groups.control | default([])) | reject('in', groups.ceilometer_ha_skipped | default([])) | list }}"
  # One at a time, so that the other collectors keep storing. A failure stops the run.
  serial: 1
  any_errors_fatal: true
  become: true
  gather_facts: false
  roles:
    - ceilometer_ha

- name: Deploy the compute nodes
  hosts: "{{ groups.computes | default(groups.compute | default([])) | reject('in', groups.ceilometer_ha_skipped | default([])) | list }}"
  # One node shows a mistake before it spreads. The others follow in at most four batches.
  serial: "{{ ceilometer_ha_serial | default([1, [10, (groups.computes | default(groups.compute | default([])) | length + 2) // 4] | max]) }}"
  any_errors_fatal: true
  become: true
  gather_facts: false
  roles:
    - ceilometer_ha

# BMCs are matched by the system UUIDs that the agents report, so this comes last. It delegates to the controllers, and
# therefore also runs if --limit excludes them.
- name: Update the broker account, the fence devices and the alert rules, and check the result
  hosts: *all
  any_errors_fatal: true
  become: true
  gather_facts: false
  roles:
    - {role: ceilometer_ha, ceilometer_ha_stage: finish}
