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
  loop: "{{ ['collector', 'dashboard', 'database_ca.pem', 'decider', 'host_key', 'libvirt-auth.conf']
    + ceilometer_ha_own.ceph_configs | map('regex_replace', '^', 'ceph/') | list }}"
  when: ceilometer_ha_purge | bool

- name: Remove the configuration's directories, unless they hold other files
  ansible.builtin.command:
    cmd: rmdir --ignore-fail-on-non-empty {{ item }}
    removes: "{{ item }}"
  loop: [/etc/ceilometer/ceph, /etc/ceilometer]
  when: ceilometer_ha_purge | bool

# With RPM, their state and logs stay.
- name: Remove the programs' users and groups
  when: ceilometer_ha_purge | bool and ansible_facts.os_family == 'Debian'
  block:
    - name: Remove the users
      ansible.builtin.user:
        name: "{{ item }}"
        state: absent
      loop: [compute-ha-decider, ceilometer-ha]

    - name: Look for the group that they share with Ceilometer
      ansible.builtin.command: getent group ceilometer
      register: ceilometer_ha_group
      changed_when: false
      failed_when: false

    # The exit code 8 means that it is the primary group of a user, such as Ceilometer's.
    - name: Remove that group, unless someone else has it
      ansible.builtin.command: groupdel ceilometer
      register: ceilometer_ha_group_removal
      changed_when: ceilometer_ha_group_removal.rc == 0
      failed_when: ceilometer_ha_group_removal.rc not in [0, 8]
      when: ceilometer_ha_group.stdout is search(':$')

- name: Remove the cached package files
  ansible.builtin.file:
    path: /var/cache/ceilometer-ha
    state: absent

- name: Remove the boot safeguards
  ceilometer_ha_restore:
