---
- name: Build the new files
  vars:
    # A node that was down may have old files, so those of running nodes count first.
    nodes: "{{ xbeat__hosts | map('extract', hostvars) | sort(attribute='xbeat__rank') | map(attribute='xbeat__old') | list }}"
    running: "{{ xbeat__hosts | map('extract', hostvars) | selectattr('xbeat__runs') | map(attribute='xbeat__old') | list }}"
    xbeat__configs: "{{ nodes | map(attribute='config') | select | list }}"
    found_keys: "{{ (running | selectattr('key_text') | list or nodes) | map(attribute='key_text') | select | unique(case_sensitive=true) | list }}"
    is_complete: "{{ xbeat__members is subset(xbeat__hosts) }}"
    fresh_keys: |
      sign_with = 1

      [[key]]
      id = 1
      secret = "{{ nodes[0].random }}"
  block:
    - name: Know the node IDs and the key of the cluster
      ansible.builtin.assert:
        that:
          - is_complete or xbeat__configs | length > 0 and (xbeat_keys or found_keys) | length > 0
          - xbeat_keys | length > 0 or found_keys | length < 2
        fail_msg: >-
          {{ 'The nodes have different keys: set xbeat_keys, or copy keys.toml from a node that serves.' if found_keys | length > 1 else
          'No node of this run has the files of the cluster: add one that has it to --limit. The first run needs all nodes.' }}
        quiet: true

    # The next task would hide an error.
    - name: Render the configuration
      ansible.builtin.assert:
        that: lookup('ansible.builtin.template', 'xbeat.toml.j2') | length > 0
        quiet: true

    - name: Remember the new files
      ansible.builtin.set_fact:
        xbeat__new:
          config: "{{ lookup('ansible.builtin.template', 'xbeat.toml.j2') }}"
          keys: "{{ xbeat_keys or found_keys | first | default(fresh_keys) }}"
      no_log: true

# A first run in check mode has installed nothing.
- name: Have xbeat check them
  when: xbeat__installed | length > 0
  block:
    - name: Refuse a release that is too old
      ansible.builtin.set_fact:
        xbeat__error: >-
          No configuration or key was changed. {{ inventory_hostname }} has {{ xbeat__installed }}, and this role works only with
          {{ xbeat__oldest }} or later: first upgrade it to {{ xbeat__oldest }} with `xbeat_version`, one release at a time.
      when: xbeat__installed.split()[1] is version(xbeat__oldest, '<')

    - name: Plan the change
      ansible.builtin.import_tasks: config.yml
      vars:
        xbeat__verb: plan
      when: not xbeat__error

    - name: Remember the plan
      ansible.builtin.set_fact:
        xbeat__plan: "{{ xbeat__result.stdout | from_json }}"
      when: not xbeat__error

    - name: Remember why the agent would refuse it
      ansible.builtin.set_fact:
        xbeat__error: >-
          No configuration or key was changed. {{ inventory_hostname }}:
          {{ xbeat__plan.refusal | replace('pass --allow-in-use', 'set `xbeat_allow_in_use: true`') }}
      when: xbeat__plan.refusal | default('', true) | length > 0

    - name: Require the same cluster on all nodes
      ansible.builtin.assert:
        that: differences | length == 0
        fail_msg: "The hosts' variables differ in: {{ differences | join(', ') }}. Set these for the whole cluster, not for a host."
        quiet: true
      vars:
        peers: "{{ xbeat__hosts | select('in', xbeat__members) | map('extract', hostvars) | selectattr('xbeat__new.config', 'defined') | list }}"
        digests: "{{ peers | map(attribute='xbeat__plan') | selectattr('digests', 'defined') | map(attribute='digests') | map('dict2items') | list }}"
        differences: >-
          {{ digests | map('symmetric_difference', digests | first | default([])) | flatten | map(attribute='key') | unique | list
          + (['xbeat_keys'] if peers | map(attribute='xbeat__new.keys') | unique(case_sensitive=true) | length > 1 else []) }}

    - name: Show the difference, unless it may contain a password # noqa: risky-file-permissions
      ansible.builtin.copy:
        content: "{{ xbeat__new.config }}"
        dest: "{{ xbeat__config }}"
      check_mode: true
      when: ansible_diff_mode and xbeat__plan.changed and not xbeat__plan.has_secrets

    - name: Remove no group or node by mistake
      ansible.builtin.assert:
        that: (lost_groups + lost_nodes) | length == 0
        fail_msg: >-
          {{ '`xbeat_groups` is not set. ' if xbeat_groups is not defined else '' }}This run would remove {{ (lost_groups or lost_nodes) | join(', ') }}.
          If you want that, set `xbeat_remove_{{ 'groups' if lost_groups else 'nodes' }}: [{{ (lost_groups or lost_nodes) | join(', ') }}]`.
        quiet: true
      vars:
        lost_groups: "{{ xbeat__plan.removed_groups | difference([xbeat_remove_groups] | flatten | join(',') | split(',')) }}"
        lost_nodes: "{{ xbeat__plan.removed_nodes | difference([xbeat_remove_nodes, xbeat__leaving] | flatten | join(',') | split(',')) }}"
      when: not xbeat__error
