---
# A stamp records each unit's last start, so that a change still takes effect after an interrupted run.
- name: Find the units whose files have changed
  ansible.builtin.shell:
    cmd: |
      stamp=/var/cache/ceilometer-ha/{{ item }}.started
      [ -e "$stamp" ] || touch --date=@0 "$stamp"
      find {{ ceilometer_ha_inputs[item] | join(' ') }} -type f -newer "$stamp"
    chdir: /etc/ceilometer
  loop: "{{ ceilometer_ha_units }}"
  register: ceilometer_ha_newer
  changed_when: false
  failed_when: false

- name: Enable and start the services
  ansible.builtin.systemd:
    name: "{{ item.item }}"
    enabled: true
    state: "{{ 'restarted' if item.stdout | length > 0 else 'started' }}"
  loop: "{{ ceilometer_ha_newer.results }}"
  loop_control:
    label: "{{ item.item }}"

- name: Record the starts
  ansible.builtin.file:
    path: /var/cache/ceilometer-ha/{{ item }}.started
    state: touch
    mode: "0644"
  loop: "{{ ceilometer_ha_units }}"
  changed_when: false
