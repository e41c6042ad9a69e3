---
# No variable names the strategy. But `free` and `host_pinned` abort the play at this module, before they evaluate its condition.
- name: Require the linear strategy, which keeps the nodes in step
  ansible.builtin.pause:
    seconds: 0
  when: false

- name: Gather the facts that the play has not
  ansible.builtin.setup:
    gather_subset: [network]
  when: ansible_facts.pkg_mgr is not defined or ansible_facts.default_ipv4 is not defined

- name: Manage the cluster
  when: inventory_hostname in xbeat_nodes
  block:
    - name: Inspect the nodes and the variables
      ansible.builtin.import_tasks: inspect.yml

    - name: Add the repository
      ansible.builtin.include_tasks: repository.yml
      when: xbeat_repository | length > 0 and xbeat__is_member and not xbeat__is_user and xbeat__is_sound

    - name: Install xbeat on one node after the other
      ansible.builtin.include_tasks: in_turn.yml
      vars: {xbeat__tasks: install.yml}
      loop: "{{ xbeat__ranks }}"
      loop_control: {loop_var: xbeat__turn}
      when: xbeat__is_member

    - name: Check the new files on every node
      ansible.builtin.include_tasks: plan.yml
      when: xbeat__is_member and xbeat__is_sound

    - name: Check that the nodes stay connected during the change
      ansible.builtin.include_tasks: transition.yml
      when:
        - xbeat__is_member and xbeat__runs and xbeat__is_sound
        - xbeat__hosts | map('extract', hostvars, 'xbeat__plan') | selectattr('changed') | list | length > 0

    - name: Change the files
      ansible.builtin.include_tasks: change.yml
      when: xbeat__is_sound and not ansible_check_mode

    - name: Report the errors of all nodes
      ansible.builtin.fail:
        msg: "{{ xbeat__errors | unique | join('\n') }}"
      when: not xbeat__is_sound

    - name: Wait until each group is served
      ansible.builtin.command: "{{ xbeat__command }} status --check"
      register: xbeat__end
      until: xbeat__end.rc < 2
      failed_when: xbeat__end.rc > 1
      retries: 60
      delay: 1
      changed_when: false
      when: xbeat__is_member and not xbeat__runs and not ansible_check_mode

    - name: Remove xbeat from a node that leaves
      ansible.builtin.package:
        name: xbeat
        state: absent
      when: not xbeat__is_member and not xbeat__is_user

    - name: Disable the user unit of a witness that leaves
      ansible.builtin.shell: # noqa: command-instead-of-module
        cmd: export XDG_RUNTIME_DIR=/run/user/$(id -u) && systemctl --user stop xbeat && systemctl --user disable xbeat
        removes: ~/.config/systemd/user/xbeat.service
      when: not xbeat__is_member and xbeat__is_user

- name: Forget the secrets, which later tasks could print
  ansible.builtin.set_fact:
    xbeat__files: {}
    xbeat__old: {}
    xbeat__new: {}
    xbeat__transition: {}
    xbeat__result: {}
