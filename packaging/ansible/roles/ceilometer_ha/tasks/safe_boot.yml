---
# Nothing here restarts a service or a guest.
- name: Clear the autostart flags where the package does not
  # Without Nova's configuration, the domains' names are unknown, and rules from an earlier run may still be needed.
  when: ceilometer_ha_boot.nova_problem | length == 0
  vars:
    path: /etc/tmpfiles.d/ceilometer-polling-ha.conf
    directories: "{{ (ceilometer_ha_packaged_libvirt_directories + [ceilometer_ha_boot.libvirt_directory] + ceilometer_ha_libvirt_directories) | unique }}"
    is_needed: "{{ directories != ceilometer_ha_packaged_libvirt_directories or ceilometer_ha_boot.domain_patterns | length > 1 }}"
  block:
    - name: Replace the package's rules
      ansible.builtin.copy:
        content: |
          # Managed by Ansible. It replaces the file in /usr/lib/tmpfiles.d.
          {% for directory, pattern, suffix in directories | product(ceilometer_ha_boot.domain_patterns, ['.xml', '.xml.once']) %}
          r! {{ (directory ~ '/autostart/' ~ pattern ~ suffix) | ceilometer_ha_systemd_path }}
          {% endfor %}
        dest: "{{ path }}"
        mode: "0644"
      when: is_needed | bool

    - name: Use the package's rules
      ansible.builtin.file:
        path: "{{ path }}"
        state: absent
      when: not is_needed | bool

- name: Keep libvirt-guests from starting guests at boot
  ansible.builtin.lineinfile:
    path: "{{ item }}"
    regexp: ^\s*(export\s+)?ON_BOOT=
    line: ON_BOOT=ignore
    create: true
    mode: "0644"
  loop: "{{ ceilometer_ha_boot.guests_files }}"

# A drop-in is never removed, because a share that has been lost looks like a local directory.
- name: Make nova-compute depend on the shared instances directory
  when: ceilometer_ha_boot.mount is mapping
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
