---
# In observe mode nobody would start the guests that the safeguards keep down, so a node has them only outside it.
# Nothing here restarts a service or a guest.
- name: Remove the safeguards that the node's mode does not need
  ceilometer_ha_restore:
    autostart: "{{ not ceilometer_ha_acts_on_node | bool }}"
    mount: "{{ not ceilometer_ha_may_act }}"

- name: Keep the node from starting guests at boot
  when: ceilometer_ha_acts_on_node | bool
  block:
    # The first play could not check a node whose cluster was unknown then.
    - name: Refuse a node that is not ready
      ansible.builtin.fail:
        msg: "{{ ceilometer_ha_boot.obstacles | join('; also, ') }}"
      when: ceilometer_ha_boot.obstacles | length > 0

    - name: Clear the autostart flags at boot
      ansible.builtin.copy:
        content: |
          # Managed by ceilometer-ha's playbook. A guest that was evacuated while this host was off would run twice.
          {% for directory, pattern, suffix in directories | product(ceilometer_ha_boot.domain_patterns, ['.xml', '.xml.once']) %}
          r! {{ (directory ~ '/autostart/' ~ pattern ~ suffix) | ceilometer_ha_systemd_path }}
          {% endfor %}
        dest: /etc/tmpfiles.d/ceilometer-polling-ha.conf
        mode: "0644"
      vars:
        directories: "{{ (ceilometer_ha_usual_libvirt_directories + [ceilometer_ha_boot.libvirt_directory] + ceilometer_ha_libvirt_directories) | unique }}"

    # The block overrides the operator's own setting, which applies again once the block is removed.
    - name: Keep libvirt-guests from starting guests
      ansible.builtin.blockinfile:
        path: "{{ item }}"
        marker: "# {mark} ceilometer-ha"
        block: ON_BOOT=ignore
        create: true
        mode: "{{ omit if item in ceilometer_ha_boot.existing_guests_files else '0644' }}"
      loop: "{{ ceilometer_ha_boot.guests_files }}"

# Every node needs this while any cluster acts, since an evacuation can choose it. The drop-in stays if the share is
# gone, because a share that has been lost looks like a local directory.
- name: Make nova-compute depend on the shared instances directory
  when: ceilometer_ha_may_act and ceilometer_ha_boot.mount is mapping
  block:
    - name: Create the directory of nova-compute's drop-ins
      ansible.builtin.file:
        path: /etc/systemd/system/{{ item }}.d
        state: directory
        mode: "0755"
      loop: "{{ ceilometer_ha_boot.nova_units }}"

    - name: Write the dependency
      ansible.builtin.copy:
        content: |
          # Managed by ceilometer-ha's playbook. Without this mount, nova-compute would tell a returning host that an
          # evacuated instance's disks are not shared, and that host would delete them.
          [Unit]
          RequiresMountsFor={{ ceilometer_ha_boot.mount.point | ceilometer_ha_systemd_path }}
          {% if ceilometer_ha_boot.mount.unit %}
          BindsTo={{ ceilometer_ha_boot.mount.unit }}
          After={{ ceilometer_ha_boot.mount.unit }}
          {% endif %}
        dest: /etc/systemd/system/{{ item }}.d/ceilometer-ha.conf
        mode: "0644"
      loop: "{{ ceilometer_ha_boot.nova_units }}"
      register: ceilometer_ha_dependency

    # Not a handler, which a later failure would skip.
    - name: Reload systemd # noqa: no-handler
      ansible.builtin.systemd:
        daemon_reload: true
      when: ceilometer_ha_dependency is changed
