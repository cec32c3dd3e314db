---
- name: Write ceilometer_ha.conf
  ansible.builtin.template:
    src: ceilometer_ha.conf.j2
    dest: /etc/ceilometer/ceilometer_ha.conf
    owner: root
    group: ceilometer-ha
    mode: "0640"
  diff: false
