---
- name: Send the package
  ansible.builtin.copy:
    src: "{{ xbeat_package }}"
    dest: "{{ xbeat__package_file }}"
    mode: "0644"
  register: xbeat__sent
  when: xbeat__is_file

- name: Ask whether it is new
  ansible.builtin.include_tasks:
    file: package.yml
    apply:
      check_mode: true

- name: Compare the agent with the installed version
  ansible.builtin.shell: "{{ xbeat__program }} --version && {{ xbeat__program }} status --json"
  register: xbeat__versions
  changed_when: false
  check_mode: false
  when: xbeat__runs

- name: Remember whether there is something to do
  ansible.builtin.set_fact:
    xbeat__installs: "{{ not xbeat__runs or xbeat__sent is changed or xbeat__apt is changed or xbeat__dnf is changed or xbeat__runs_other }}"
