# Deploys ceilometer-ha, from a plain inventory or with `kolla-ansible deploy --playbook`.
# See docs/guide/get-protected.md.
---
- name: Check the input before anything changes
  hosts: "{{ groups.controllers | default(groups.control | default([])) + groups.computes | default(groups.compute | default([])) }}"
  any_errors_fatal: true
  become: true
  gather_facts: false
  roles:
    - {role: ceilometer_ha, ceilometer_ha_stage: prepare}

- name: Deploy the controllers
  hosts: &controllers "{{ groups.controllers | default(groups.control | default([])) }}"
  # One at a time, so that the other collectors keep storing. A failure stops the run.
  serial: 1
  any_errors_fatal: true
  become: true
  gather_facts: false
  roles:
    - ceilometer_ha

- name: Deploy the compute nodes
  hosts: "{{ groups.computes | default(groups.compute | default([])) }}"
  serial: "{{ ceilometer_ha_serial | default(1) }}"
  any_errors_fatal: true
  become: true
  gather_facts: false
  roles:
    - ceilometer_ha

# BMCs are matched by the system UUIDs that the agents report, so this comes last.
- name: Add the fence devices and the alert rules
  hosts: *controllers
  any_errors_fatal: true
  become: true
  gather_facts: false
  roles:
    - {role: ceilometer_ha, ceilometer_ha_stage: finish}
