---
# Secrets reach the node only as the standard input of xbeat, which masks them in its messages.
- name: Run xbeat config {{ xbeat__verb }}
  ansible.builtin.command:
    argv: "{{ [xbeat__program, '--config', xbeat__config, 'config'] + xbeat__verb.split() + overrides }}"
    # Input that a command does not read can fail the module with EPIPE.
    stdin: "{{ omit if xbeat__verb in ['commit', 'rollback'] else preparation if xbeat__verb == 'prepare' else input }}"
    expand_argument_vars: false
  vars:
    # The space keeps ansible-core 2.16 from parsing the JSON.
    input: " {{ xbeat__new | to_json }}"
    preparation: " {{ xbeat__change.preparation | default({}) | to_json }}"
    overrides: "{{ ['--allow-in-use'] if xbeat_allow_in_use | bool else [] }}"
  register: xbeat__result
  changed_when:
    - xbeat__result.rc | default(1) == 0
    - (xbeat__result.stdout | from_json).changed
  failed_when: false
  ignore_errors: true
  ignore_unreachable: true
  check_mode: false
  no_log: true

- name: Show its messages
  ansible.builtin.debug:
    msg: "{{ xbeat__result.stderr_lines }}"
  when: xbeat__result.stderr | default('') | length > 0

- name: Remember its error
  ansible.builtin.set_fact:
    xbeat__error: "{{ [xbeat__error, prefix ~ xbeat__result.stderr | default(xbeat__result.msg, true)] | select | join('\n') }}"
  vars:
    prefix: "{{ xbeat__verb.split()[0] }} has failed on {{ inventory_hostname }}: "
  when: xbeat__result.rc | default(1) != 0
