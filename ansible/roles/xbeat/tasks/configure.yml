---
# `copy` makes new files and backups readable for all, and only then sets their mode. So it only replaces files here, and keeps no backup.
- name: Replace the files, or go back
  any_errors_fatal: true
  vars:
    xbeat__old_texts:
      keys.toml: "{{ xbeat__old_keys }}"
      xbeat.toml: "{{ xbeat__old_file }}"
  block:
    - name: Make empty files for root alone
      ansible.builtin.file:
        path: /etc/xbeat/{{ item }}
        state: touch
        mode: "0600"
      loop: "{{ ['keys.toml'] + (['xbeat.toml'] if xbeat__has_secret else []) }}"
      when: xbeat__old_texts[item] | length == 0

    - name: Write the key file
      ansible.builtin.copy:
        content: "{{ xbeat__keys }}"
        dest: /etc/xbeat/keys.toml
        mode: "0600"
      diff: false
      no_log: true

    - name: Write the configuration # noqa: risky-file-permissions
      ansible.builtin.copy:
        content: "{{ xbeat__text }}"
        dest: /etc/xbeat/xbeat.toml
      diff: "{{ ansible_diff_mode and not xbeat__diff_has_secret }}"
      no_log: "{{ xbeat__diff_has_secret }}"

    - name: Have the agent read them
      ansible.builtin.command: "{{ xbeat__program }} reload --move"
      changed_when: true
      when: xbeat__runs
  rescue:
    - name: Put the old files back # noqa: risky-file-permissions
      ansible.builtin.copy:
        content: "{{ xbeat__old_texts[item] }}"
        dest: /etc/xbeat/{{ item }}
      loop: [keys.toml, xbeat.toml]
      when: xbeat__old_texts[item] | length > 0
      diff: false
      no_log: true

    - name: Have the agent go on with them
      ansible.builtin.command: "{{ xbeat__program }} reload --move"
      changed_when: true
      failed_when: false

    - name: Say why
      ansible.builtin.fail:
        msg: "{{ ansible_failed_result.stderr | default(ansible_failed_result.msg, true) }}"
