---
- name: Read what the node does at boot
  ceilometer_ha_boot:
    # The agent reads a relative path from the directory of its configuration.
    named_nova_files: >-
      {{ (ceilometer_ha_options.compute.nova_config_files | default('', true)).split(',') | map('trim') | select
         | map('regex_replace', '^(?!/)', '/etc/ceilometer/') | list }}
    usual_nova_files: >-
      {{ [ceilometer_ha_kolla_nova_file] if ceilometer_ha_is_kolla
         else ['/etc/nova/nova.conf', '/etc/nova/nova-compute.conf', '/etc/nova/nova-cpu.conf', '/etc/nova/nova.conf.d/*.conf'] }}
    volumes: >-
      {{ (['nova_libvirt_qemu:/etc/libvirt/qemu'] if ceilometer_ha_has_libvirt_container | bool else []) + ceilometer_ha_nova_volumes }}
    volumes_directory: "{{ container_engine_volumes_path | default(ceilometer_ha_volumes_path) }}"
  register: ceilometer_ha_boot

- name: Check that Nova starts no guest at boot
  when: ceilometer_ha_boot.nova_problem | length > 0 or ceilometer_ha_boot.resume_file | length > 0
  vars:
    unknown: >-
      Nova's configuration is unknown, so this node might start a guest that is being evacuated: {{ ceilometer_ha_boot.nova_problem }};
      correct that, or name nova-compute's files or an excerpt of them in ceilometer_ha_options.compute.nova_config_files
    resumes: >-
      resume_guests_state_on_host_boot is true in {{ ceilometer_ha_boot.resume_file }}, so this node could start a guest that is being
      evacuated; set it to false in Nova's configuration
    problem: "{{ unknown if ceilometer_ha_boot.nova_problem else resumes }}"
  block:
    - name: Refuse a failover while Nova may resume guests
      ansible.builtin.fail:
        msg: "{{ problem }}, or stay in observe mode"
      when: ceilometer_ha_may_act

    - name: Warn that Nova may resume guests
      ansible.builtin.debug:
        msg: "{{ problem }} before you leave observe mode"
