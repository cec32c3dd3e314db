---
- name: Remove the packages
  ansible.builtin.apt:
    name: [ceilometer-ha-observer, ceilometer-polling-ha, ceilometer-collector-ha, compute-ha-decider, compute-ha, ceilometer-ha-common]
    state: absent
    purge: "{{ ceilometer_ha_purge }}"

- name: Remove the decider's credentials
  ansible.builtin.file:
    path: /etc/ceilometer/decider
    state: absent
  when: ceilometer_ha_purge | bool

- name: Remove the cached package files
  ansible.builtin.file:
    path: /var/cache/ceilometer-ha
    state: absent
