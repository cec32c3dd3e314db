---
- name: Write the Ceph login
  ansible.builtin.copy:
    content: "{{ lookup('ansible.builtin.unvault', ceilometer_ha_ceph_keyring) | ceilometer_ha_ceph_login(ceilometer_ha_ceph_monitors | first) }}"
    dest: /etc/ceilometer/decider/ceph_login.conf
    owner: root
    group: compute-ha-decider
    mode: "0640"
  diff: false
  when: ceilometer_ha_ceph_keyring is file and ceilometer_ha_ceph_words | length == 0

- name: Test the Ceph login; "Malformed input" means that ceph-common is too old for the key
  ansible.builtin.command: >-
    ceph --conf=/etc/ceilometer/decider/ceph_login.conf --keyring=/dev/null --name=client.compute-ha --connect-timeout=20 mon dump
  changed_when: false
