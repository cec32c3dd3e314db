---
# Runs on the coordinator alone.
- name: Update the fleet
  block:
    - name: Update Prometheus's files on the control node
      ansible.builtin.include_tasks: prometheus.yml
      when: ceilometer_ha_prometheus_directory | length > 0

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
      when: ceilometer_ha_state == 'present' and ceilometer_ha_deciders | length > 0
      delegate_to: "{{ ceilometer_ha_deciders | first | default(inventory_hostname) }}"
      block:
        - name: Wait until the nodes could be recovered
          ceilometer_ha_protection:
            hosts: "{{ ceilometer_ha_node_names }}"
          register: ceilometer_ha_protection
          ignore_errors: "{{ ceilometer_ha_force | bool }}"
          when: ceilometer_ha_may_act

        - name: Run doctor
          ansible.builtin.command: compute-ha doctor --format json
          register: ceilometer_ha_doctor
          changed_when: false
          failed_when: ceilometer_ha_doctor.stdout | length == 0

        - name: Show doctor's warnings and failures
          ansible.builtin.debug:
            msg: "{{ item.verdict }}: {{ item.found }}; {{ item.advice }}"
          loop: "{{ (ceilometer_ha_doctor.stdout | from_json).findings | rejectattr('verdict', 'eq', 'pass') | list }}"
          loop_control:
            label: "{{ item.subject or item.check }}"

        - name: Show the result, and the remaining steps
          ansible.builtin.debug:
            msg: >-
              {{ [ceilometer_ha_protection.summary | default(ceilometer_ha_protection.msg) if ceilometer_ha_may_act
                  else 'The mode is observe, so no instance is protected yet']
                 + (ceilometer_ha_doctor.stdout | from_json).before_auto | default([]) }}
  always:
    - name: List the skipped hosts
      ansible.builtin.debug:
        msg: >-
          Skipped as unreachable: {{ ceilometer_ha_fleet.skipped | join(', ') }}. They keep their programs and settings, so
          repeat this run when they are back.
      when: ceilometer_ha_fleet.skipped | length > 0
