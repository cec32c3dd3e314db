# Deploys ceilometer-ha to Debian hosts. See docs/guide/install.md.
---
- name: Deploy the controllers
  hosts: controllers
  # One at a time, so that the other collectors keep storing. A failure stops the run.
  serial: 1
  any_errors_fatal: true
  become: true
  gather_facts: false
  roles:
    - ceilometer_ha

- name: Deploy the compute nodes
  hosts: computes
  serial: "{{ ceilometer_ha_serial | default(1) }}"
  any_errors_fatal: true
  become: true
  gather_facts: false
  roles:
    - ceilometer_ha
