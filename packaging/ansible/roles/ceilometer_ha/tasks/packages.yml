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

- name: Install the Debian packages
  when: ansible_facts.os_family == 'Debian'
  block:
    - name: Update the APT cache
      ansible.builtin.apt:
        update_cache: true
        cache_valid_time: 86400
      changed_when: false

    # Ansible's own module takes a file only if what it depends on is installed, and these depend on each other in one version.
    - name: Install the packages # noqa: command-instead-of-module
      ansible.builtin.command:
        argv: "{{ command + files }}"
      vars:
        command: [apt-get, install, --yes, --no-install-recommends, --allow-downgrades, --option=Dpkg::Options::=--force-confold]
        files: "{{ ceilometer_ha_package_names | map('regex_replace', '(.+)', '/var/cache/ceilometer-ha/\\1.deb') }}"
      environment:
        DEBIAN_FRONTEND: noninteractive
        LC_ALL: C
      register: ceilometer_ha_installed
      changed_when: "'\n0 upgraded, 0 newly installed, 0 to remove' not in ceilometer_ha_installed.stdout"

- name: Install the RPM packages
  ansible.builtin.dnf:
    name: "{{ ceilometer_ha_package_names | map('regex_replace', '(.+)', '/var/cache/ceilometer-ha/\\1.rpm') | list }}"
    allow_downgrade: true
    disable_gpg_check: true
  when: ansible_facts.os_family != 'Debian'

- name: Install the fence agents and libvirt's SASL mechanisms
  ansible.builtin.package:
    name: "{{ names }}"
    install_recommends: "{{ false if ansible_facts.os_family == 'Debian' else omit }}"
  vars:
    fences: "{{ ceilometer_ha_has_decider and (ceilometer_ha_makes_devices or ceilometer_ha_decider_files | length > 0) }}"
    sasl: "{{ ['libsasl2-modules'] if ansible_facts.os_family == 'Debian' else ['cyrus-sasl-md5'] }}"
    names: "{{ (ceilometer_ha_fence_packages if fences else []) + (sasl if ceilometer_ha_uses_sasl else []) }}"
  when: names | length > 0
