---
- name: Remove the packages
  ansible.builtin.package:
    name: [ceilometer-ha-observer, ceilometer-polling-ha, ceilometer-collector-ha, compute-ha-decider, compute-ha, ceilometer-ha-common]
    state: absent
    purge: "{{ ceilometer_ha_purge if ansible_facts.os_family == 'Debian' else omit }}"

- name: Remove the keys and credentials
  ansible.builtin.file:
    path: /etc/ceilometer/{{ item }}
    state: absent
  loop: [ceph, collector, database_ca.pem, decider, host_key, libvirt-auth.conf]
  when: ceilometer_ha_purge | bool

- name: Remove the cached package files
  ansible.builtin.file:
    path: /var/cache/ceilometer-ha
    state: absent

- name: Remove the rules that clear the autostart flags
  ansible.builtin.file:
    path: /etc/tmpfiles.d/ceilometer-polling-ha.conf
    state: absent
