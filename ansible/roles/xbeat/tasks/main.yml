---
- name: Have all hosts in one batch
  ansible.builtin.assert:
    that: ansible_play_batch | length == ansible_play_hosts | length
    fail_msg: "The role changes one node after the other by itself: remove `serial` from the play."
    quiet: true
  any_errors_fatal: true

- name: Gather the facts that the play has not
  ansible.builtin.setup:
    gather_subset: [network]
  when: ansible_facts.pkg_mgr is not defined or ansible_facts.default_ipv4 is not defined

- name: Look at what is there
  ansible.builtin.import_tasks: look.yml

- name: Remove no group by mistake
  ansible.builtin.assert:
    that: "'[[group]]' not in xbeat__old_file"
    fail_msg: >-
      `xbeat_groups` is not set, so this run would remove every group and its addresses: correct the name of the variable.
      To remove them all, write `xbeat_groups: {}`.
    quiet: true
  any_errors_fatal: true
  when: xbeat_groups is not defined and inventory_hostname in xbeat__members

- name: Add the repository
  ansible.builtin.include_tasks: repository.yml
  when: inventory_hostname in xbeat__members and xbeat_repository | length > 0

- name: Get the package
  ansible.builtin.include_tasks: get.yml
  when: inventory_hostname in xbeat__members

- name: Install it on one node after the other
  ansible.builtin.include_tasks: in_turn.yml
  vars:
    xbeat__tasks: install.yml
  when: inventory_hostname in xbeat__members and xbeat__installs

- name: Prepare the files, and have every node check them
  ansible.builtin.include_tasks: prepare.yml
  when: inventory_hostname in xbeat__members

- name: Give away the groups of a node that leaves
  ansible.builtin.command: "{{ xbeat__program }} standby --all"
  changed_when: true
  any_errors_fatal: true
  when: inventory_hostname in xbeat__leaving and xbeat__serves

- name: Configure one node after the other
  ansible.builtin.include_tasks: in_turn.yml
  vars:
    xbeat__tasks: configure.yml
  when: inventory_hostname in xbeat__members and xbeat__configures

- name: Start the nodes
  ansible.builtin.include_tasks: start.yml
  when: inventory_hostname in xbeat__members and xbeat__found.stat.exists

- name: Remove xbeat from a node that leaves
  ansible.builtin.package:
    name: xbeat
    state: absent
  when: inventory_hostname in xbeat__leaving
