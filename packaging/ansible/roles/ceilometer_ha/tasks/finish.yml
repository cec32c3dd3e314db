---
# Runs on the coordinator alone.
- name: Update the fleet
  block:
    - name: Update Prometheus's files on the control node
      ansible.builtin.include_tasks: prometheus.yml
      when: ceilometer_ha_prometheus_directory | length > 0

    - name: Update Grafana's dashboard on the control node
      ansible.builtin.include_tasks: grafana.yml
      when: ceilometer_ha_grafana_directory | length > 0

    - name: Update the deciders' broker account
      ansible.builtin.include_tasks: broker.yml
      when: ceilometer_ha_uninstalls or ceilometer_ha_state == 'present' and ceilometer_ha_deciders | length > 0
        and not ceilometer_ha_has_own_broker_file | bool

    - name: Update the fence devices
      ansible.builtin.include_tasks: devices.yml
      when: ceilometer_ha_makes_devices and ceilometer_ha_deciders | length > 0

    - name: Forget the removed hosts
      ansible.builtin.include_tasks: forget.yml
      when: ceilometer_ha_state == 'absent' and ceilometer_ha_source not in ceilometer_ha_targets

    - name: List what an uninstallation leaves
      ansible.builtin.debug:
        msg: "{{ lookup('ansible.builtin.template', 'remains.j2').splitlines() }}"
      when: ceilometer_ha_uninstalls

    - name: Check the protection
      ansible.builtin.include_tasks: protection.yml
      when: ceilometer_ha_state == 'present' and ceilometer_ha_deciders | length > 0
  always:
    - name: List the skipped hosts
      ansible.builtin.debug:
        msg: >-
          Skipped as unreachable: {{ ceilometer_ha_fleet.skipped | join(', ') }}. They keep their programs and settings, so
          repeat this run when they are back.
      when: ceilometer_ha_fleet.skipped | length > 0
