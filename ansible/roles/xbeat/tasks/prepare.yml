---
- name: Look for the program
  ansible.builtin.stat:
    path: "{{ xbeat__program }}"
  register: xbeat__found

- name: Have xbeat installed
  ansible.builtin.assert:
    that: xbeat__found.stat.exists or ansible_check_mode
    fail_msg: "The role installs packages only with apt and dnf: install xbeat here by hand, then run it again."
    quiet: true

- name: Learn the addresses of nodes that this run leaves out
  ansible.builtin.setup:
    gather_subset: [network]
  delegate_to: "{{ item }}"
  delegate_facts: true
  loop: "{{ xbeat__members | difference(ansible_play_hosts_all) }}"
  when: hostvars[item].xbeat_address is not defined and hostvars[item].ansible_facts.default_ipv4 is not defined
  run_once: true

- name: Know the address of every node
  ansible.builtin.assert:
    that: hostvars[item].xbeat_address is defined or hostvars[item].ansible_facts.default_ipv4.address is defined
    fail_msg: "{{ item }} does not say its address: write `xbeat_address` for it into the inventory"
    quiet: true
  loop: "{{ xbeat__members }}"

# Without it the nodes would be numbered anew, and get other ids than the cluster knows them by.
- name: Have a file with the ids of the nodes
  ansible.builtin.assert:
    that: xbeat__members is subset(ansible_play_hosts) or files | length > 0
    fail_msg: >-
      No node of this run has the configuration of the cluster: add one that has it to --limit.
      The first run needs all nodes.
    quiet: true
  vars:
    files: "{{ ansible_play_hosts | map('extract', hostvars, 'xbeat__old_file') | select | list }}"

- name: Decide on the key
  ansible.builtin.import_tasks: key.yml

# The package has made it, but a node may have lost it since.
- name: Have the directory for the files # noqa: risky-file-permissions
  ansible.builtin.file:
    path: /etc/xbeat
    state: directory

- name: Check the files on every node before one is replaced
  any_errors_fatal: true
  block:
    # `copy` makes a new file readable for all, and only then sets its mode. It keeps the mode of a file that it replaces.
    - name: Make an empty key file for root alone
      ansible.builtin.file:
        path: /etc/xbeat/keys.toml.new
        state: touch
        mode: "0600"
      changed_when: false
      when: xbeat__keys != xbeat__old_keys

    - name: Lay a new key file beside the old one
      ansible.builtin.copy:
        content: "{{ xbeat__keys }}"
        dest: /etc/xbeat/keys.toml.new
        mode: "0600"
      changed_when: false
      diff: false
      no_log: true
      when: xbeat__keys != xbeat__old_keys

    - name: Check the configuration with it
      ansible.builtin.command:
        cmd: "{{ xbeat__program }} check --complete -"
        stdin: "{{ lookup('ansible.builtin.template', 'xbeat.toml.j2') }}"
      vars:
        xbeat__key_file: "{{ '/etc/xbeat/keys.toml.new' if xbeat__keys != xbeat__old_keys else '' }}"
      register: xbeat__checked
      changed_when: false
      failed_when: false
      check_mode: false
      no_log: true
      # The first run with --check has installed nothing, and later ones have no new key file.
      when: xbeat__found.stat.exists and not (ansible_check_mode and xbeat__keys != xbeat__old_keys)

    - name: Say what is wrong with it
      ansible.builtin.fail:
        msg: "{{ xbeat__checked.stdout ~ xbeat__checked.stderr }}"
      when: xbeat__checked.rc | default(0) != 0
  always:
    - name: Remove it again
      ansible.builtin.file:
        path: /etc/xbeat/keys.toml.new
        state: absent
      changed_when: false
      when: xbeat__keys != xbeat__old_keys

- name: Remember whether there is something to do
  ansible.builtin.set_fact:
    xbeat__text: "{{ text }}"
    xbeat__configures: "{{ text != xbeat__old_file or xbeat__keys != xbeat__old_keys or unread | length > 0 }}"
  vars:
    text: "{{ lookup('ansible.builtin.template', 'xbeat.toml.j2') }}"
    # An earlier run may have failed before the agent has read them.
    unread: "{{ (xbeat__status.stdout | from_json).process.unread if xbeat__runs else [] }}"
  no_log: true

# The old file is in the diff. A release before 0.4.0 does not answer, so both files count as secret there.
- name: Ask whether the new and the old configuration may contain a password
  ansible.builtin.command:
    cmd: "{{ xbeat__program }} check --has-secrets -"
    stdin: "{{ item }}"
  loop: "{{ [xbeat__text, xbeat__old_file] | select | unique }}"
  register: xbeat__secrets
  changed_when: false
  failed_when: false
  check_mode: false
  no_log: true

- name: Close the old configuration, whose mode the new one gets
  ansible.builtin.file:
    path: /etc/xbeat/xbeat.toml
    mode: "0600"
  when: xbeat__old_file | length > 0 and xbeat__diff_has_secret
