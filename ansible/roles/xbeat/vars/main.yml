---
xbeat__leaving: >-
  {{ xbeat_nodes | map('extract', hostvars) | selectattr('xbeat_state', 'defined') | selectattr('xbeat_state', 'eq', 'absent')
  | map(attribute='inventory_hostname') | list }}
xbeat__members: "{{ xbeat_nodes | reject('in', xbeat__leaving) | list }}"
xbeat__is_member: "{{ inventory_hostname in xbeat__members }}"

xbeat__is_user: "{{ xbeat_witness_directory is defined }}"
xbeat__directory: "{{ [ansible_facts.user_dir, xbeat_witness_directory | regex_replace('^~/', '')] | path_join if xbeat__is_user else '/etc/xbeat' }}"
xbeat__config: "{{ xbeat__directory }}/xbeat.toml"
xbeat__key_file: "{{ [xbeat__directory, xbeat_settings.cluster.key_file | default('keys.toml')] | path_join }}"
xbeat__program: "{{ xbeat__directory if xbeat__is_user else '/usr/sbin' }}/xbeat"
xbeat__command: "{{ xbeat__program | quote }} --config {{ xbeat__config | quote }}"
xbeat__scope: "{{ 'user' if xbeat__is_user else 'system' }}"

# The oldest release whose `xbeat config` the role can use.
xbeat__oldest: 0.6.0

# Standbys first, then holders, then those that the plan puts last, and the nodes whose agent does not run.
xbeat__ranks: [1 standby, 2 holder, 2 last holder, 3 stopped]

# Hosts record their errors instead of failing, so that they take part in the rollback. Other clusters of the play go on.
xbeat__errors: >-
  {{ xbeat__hosts | map('extract', hostvars, 'xbeat__error') | select | list
  + xbeat__hosts | reject('in', ansible_play_hosts) | map('regex_replace', '$', ' has failed above') | list }}
xbeat__is_sound: "{{ xbeat__errors | length == 0 }}"
