---
- name: Create the package directory
  ansible.builtin.file:
    path: /var/cache/ceilometer-ha
    state: directory
    mode: "0755"

- name: Copy the packages
  ansible.builtin.copy:
    src: "{{ query('ansible.builtin.fileglob', pattern) | first | default(pattern) }}"
    dest: /var/cache/ceilometer-ha/{{ item }}{{ ceilometer_ha_suffix[-4:] }}
    mode: "0644"
  vars:
    pattern: "{{ ceilometer_ha_packages }}/{{ item }}{{ ceilometer_ha_suffix }}"
  loop: "{{ ceilometer_ha_package_names }}"
  register: ceilometer_ha_copied

- name: Install the Debian packages
  when: ansible_facts.os_family == 'Debian' and (ceilometer_ha_copied is changed or not is_installed)
  vars:
    version: "{{ (query('ansible.builtin.fileglob', ceilometer_ha_packages ~ '/ceilometer-ha-common_*.deb') | first | basename).split('_')[1] }}"
    current: "{{ ceilometer_ha_own.packages | dict2items | selectattr('value', 'eq', version) | map(attribute='key') | list }}"
    is_installed: "{{ ceilometer_ha_package_names is subset(current) and ceilometer_ha_further_packages is subset(ceilometer_ha_own.packages | list) }}"
  block:
    - name: Update the APT cache
      ansible.builtin.apt:
        update_cache: true
        cache_valid_time: 86400
      changed_when: false

    # Ansible's own module takes a file only if what it depends on is installed, and these depend on each other in one version.
    - name: Install the packages # noqa: command-instead-of-module
      ansible.builtin.command:
        argv: "{{ command + files + ceilometer_ha_further_packages | reject('in', ceilometer_ha_own.packages) | list }}"
      vars:
        command: [apt-get, install, --yes, --no-install-recommends, --allow-downgrades, --option=Dpkg::Options::=--force-confold]
        files: "{{ ceilometer_ha_package_names | map('regex_replace', '(.+)', '/var/cache/ceilometer-ha/\\1.deb') | list }}"
      environment:
        DEBIAN_FRONTEND: noninteractive
        LC_ALL: C
        # A daemon that starts before it is configured has a secret of its own, and its messages are rejected.
        SYSTEMD_OFFLINE: "{{ 0 if 'ceilometer-ha-common' in ceilometer_ha_own.packages else 1 }}"
      register: ceilometer_ha_installed
      changed_when: "'\n0 upgraded, 0 newly installed, 0 to remove' not in ceilometer_ha_installed.stdout"

- name: Install the RPM packages
  when: ansible_facts.os_family != 'Debian'
  block:
    - name: Install the fence agents and the other helpers
      ansible.builtin.dnf:
        name: "{{ ceilometer_ha_further_packages }}"
        enablerepo: "{{ ceilometer_ha_dnf_repositories if ceilometer_ha_has_decider else [] }}"
      when: ceilometer_ha_further_packages | length > 0

    - name: Install the programs
      ansible.builtin.dnf:
        name: "{{ ceilometer_ha_package_names | map('regex_replace', '(.+)', '/var/cache/ceilometer-ha/\\1.rpm') | list }}"
        allow_downgrade: true
        disable_gpg_check: true
