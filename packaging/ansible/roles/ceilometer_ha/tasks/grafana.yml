---
- name: Update Grafana's dashboard
  delegate_to: localhost
  become: false
  vars:
    dashboard: "{{ ceilometer_ha_grafana_directory }}/ceilometer-ha.json"
  block:
    - name: Remove the dashboard
      ansible.builtin.file:
        path: "{{ dashboard }}"
        state: absent
      when: ceilometer_ha_uninstalls

    - name: Create the directory of the dashboards
      ansible.builtin.file:
        path: "{{ ceilometer_ha_grafana_directory }}"
        state: directory
        mode: u+rwx
      when: not ceilometer_ha_uninstalls

    - name: Write the dashboard
      ansible.builtin.copy:
        src: grafana.json
        dest: "{{ dashboard }}"
        mode: "0644"
      when: not ceilometer_ha_uninstalls
