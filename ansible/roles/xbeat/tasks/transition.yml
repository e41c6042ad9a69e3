---
- name: Ask the agent for its current connections
  ansible.builtin.command: "{{ xbeat__command }} status --json"
  register: xbeat__status
  changed_when: false
  check_mode: false

# The change may name another file. xbeat counts the keys of a missing one as unknown.
- name: Read the key file of the old configuration
  ansible.builtin.slurp:
    src: "{{ [xbeat__directory, xbeat__old.config | regex_findall(pattern) | first | default('keys.toml')] | path_join }}"
  vars:
    pattern: (?m)^ *key_file *= *["']([^"']+)
  register: xbeat__result
  failed_when: false
  no_log: true

- name: Remember the node's old and new state
  ansible.builtin.set_fact:
    xbeat__transition:
      status: "{{ xbeat__status.stdout | from_json }}"
      old:
        config: "{{ xbeat__old.config }}"
        keys: "{{ xbeat__result.content | default('') | b64decode }}"
      new: "{{ xbeat__new }}"
  no_log: true

- name: Add the roles of the node's data in new databases
  ansible.builtin.set_fact:
    xbeat__transition: "{{ xbeat__transition | combine({'roles': xbeat__plan.roles}) }}"
  when: xbeat__plan.roles is defined
  no_log: true

- name: Have one xbeat check the states of all nodes
  vars:
    xbeat__running: >-
      {{ xbeat__hosts | select('in', xbeat__members) | map('extract', hostvars) | selectattr('xbeat__runs') | map(attribute='inventory_hostname') | list }}
    # The space keeps ansible-core 2.16 from parsing the JSON.
    xbeat__input: " {{ xbeat__running | map('extract', hostvars, 'xbeat__transition') | list | to_json }}"
  when: xbeat__is_sound and inventory_hostname == xbeat__running | first
  block:
    - name: Run xbeat config check-transition
      ansible.builtin.command:
        cmd: "{{ xbeat__command }} config check-transition"
        stdin: "{{ xbeat__input }}"
      register: xbeat__result
      changed_when: false
      failed_when: false
      check_mode: false
      no_log: true

    - name: Remember a refusal
      ansible.builtin.set_fact:
        xbeat__error: "No configuration or key was changed. {{ xbeat__result.stderr | default(xbeat__result.msg, true) }}"
      when: xbeat__result.rc | default(1) != 0

    - name: Remember the plan for the cluster
      ansible.builtin.set_fact:
        xbeat__change: "{{ (xbeat__result.stdout | from_json).plan }}"
      when: not xbeat__error

    - name: Show what clients will notice
      ansible.builtin.debug:
        msg: "{{ xbeat__result.stderr_lines }}"
      when: xbeat__change | length > 0

- name: Follow the plan
  ansible.builtin.set_fact:
    xbeat__change: "{{ change }}"
    xbeat__rank: "{{ '2 last holder' if xbeat__transition.status.node in change['last'] | default([]) else xbeat__rank }}"
  vars:
    change: "{{ xbeat__hosts | map('extract', hostvars, 'xbeat__change') | select | first | default({}) }}"
