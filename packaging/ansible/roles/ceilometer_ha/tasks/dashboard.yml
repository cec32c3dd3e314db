---
- name: Create the dashboard's private directory
  ansible.builtin.file:
    path: /etc/ceilometer/dashboard
    state: directory
    owner: ceilometer-ha
    mode: "0700"

- name: Write the dashboard's certificate
  ansible.builtin.copy:
    src: "{{ ceilometer_ha_dashboard_certificate }}"
    dest: /etc/ceilometer/dashboard/certificate.pem
    owner: ceilometer-ha
    mode: "0600"
  diff: false

- name: Write the dashboard's token
  ansible.builtin.copy:
    content: "{{ ceilometer_ha_dashboard_token }}\n"
    dest: /etc/ceilometer/dashboard/token
    owner: ceilometer-ha
    mode: "0600"
  no_log: true
  when: ceilometer_ha_makes_token
