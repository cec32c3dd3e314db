# From bare Debian hosts to a fleet that reports. docs/install.md says how to run it, "Many hosts".
---
- name: Collectors first
  hosts: controllers
  # One after the other, so that the others store meanwhile. After a failure no other host is touched.
  serial: 1
  any_errors_fatal: true
  become: true
  gather_facts: false
  roles:
    - ceilometer_ha

- name: Then the nodes
  hosts: computes
  serial: "{{ ceilometer_ha_serial | default(1) }}"
  any_errors_fatal: true
  become: true
  gather_facts: false
  roles:
    - ceilometer_ha
