---
xbeat__program: /usr/sbin/xbeat
xbeat__is_file: "{{ '/' in xbeat_package }}"
xbeat__package_file: /var/cache/{{ xbeat_package | basename }}

xbeat__leaving: >-
  {{ xbeat_nodes | map('extract', hostvars) | selectattr('xbeat_state', 'defined') | selectattr('xbeat_state', 'eq', 'absent')
  | map(attribute='inventory_hostname') | list }}
xbeat__members: "{{ xbeat_nodes | reject('in', xbeat__leaving) | list }}"

xbeat__groups: "{{ xbeat_groups | default({}) }}"

# Where the package has the keys that sign the repository.
xbeat__keyring: /usr/share/keyrings/xbeat.asc

xbeat__secret_answers: "{{ xbeat__secrets.results | map(attribute='stdout', default='') | list }}"
xbeat__has_secret: "{{ xbeat__secret_answers[0] != 'no' }}"
xbeat__diff_has_secret: "{{ xbeat__secret_answers | reject('eq', 'no') | list | length > 0 }}"

xbeat__running: "{{ ansible_play_hosts | map('extract', hostvars) | selectattr('xbeat__runs') }}"

# Whether the agent is another version than the installed one.
xbeat__runs_other: "{{ xbeat__runs and xbeat__versions.stdout_lines[0] != 'xbeat ' ~ xbeat__version }}"
xbeat__version: "{{ xbeat__agent.version ~ (' (' ~ xbeat__agent.commit ~ ')' if xbeat__agent.commit else '') }}"
xbeat__agent: "{{ xbeat__versions.stdout_lines[-1] | from_json }}"
