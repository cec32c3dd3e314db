---
# Runs `generated.command` on the secret text `input`, which is kept in memory and only while the command runs. The
# command writes the file `generated.path`.
- name: Read the checksum of {{ generated.path }}
  ansible.builtin.stat:
    path: "{{ generated.path }}"
  register: ceilometer_ha_before

- name: Run the command on a temporary file
  block:
    - name: Write the command's input
      ansible.builtin.copy:
        content: "{{ input }}"
        dest: /run/ceilometer-ha-input
        mode: "0600"
      changed_when: false
      no_log: true

    - name: Generate {{ generated.path }}
      ansible.builtin.command:
        argv: "{{ generated.command + ['/run/ceilometer-ha-input'] }}"
      register: ceilometer_ha_output
      changed_when: false
  always:
    - name: Remove the command's input
      ansible.builtin.file:
        path: /run/ceilometer-ha-input
        state: absent
      changed_when: false

- name: Compare the checksum of {{ generated.path }}
  ansible.builtin.stat:
    path: "{{ generated.path }}"
  register: ceilometer_ha_after
  changed_when: ceilometer_ha_after.stat.checksum | default('') != ceilometer_ha_before.stat.checksum | default('')

- name: Show the command's output
  ansible.builtin.debug:
    var: ceilometer_ha_output.stdout_lines
