---
- name: Install the package
  vars:
    is_apt: "{{ ansible_facts.pkg_mgr == 'apt' }}"
    is_file: "{{ '/' in xbeat_package }}"
    path: /var/cache/{{ xbeat_package | basename }}
    # A series such as 1.2 matches 1.2.1, but not 1.20.0.
    version: "{{ xbeat_version | string | regex_replace('^([0-9]+([.][0-9]+)?)[.]?$', '\\1.*') }}"
    # Without a package release, any one will do. apt accepts no other wildcard before a final one.
    wanted: "{{ version }}{{ '' if '-' in version or '*' in version else '-*' }}"
  when: not xbeat__is_user and ansible_facts.pkg_mgr in ['apt', 'dnf', 'dnf5']
  block:
    - name: Send the package
      ansible.builtin.copy:
        src: "{{ xbeat_package }}"
        dest: "{{ path }}"
        mode: "0644"
      when: is_file

    # In check mode, the package managers know neither a new repository nor a new version.
    - name: Compare the installed version
      ansible.builtin.command: >-
        {{ "dpkg-query -W -f '${db:Status-Status} ${Version}'" if is_apt else "rpm -q --qf 'installed %{VERSION}-%{RELEASE}'" }}
        {{ 'xbeat' if is_file else xbeat_package | quote }}
      register: xbeat__package
      changed_when: >-
        xbeat__package.stdout is not match('installed ' ~ (wanted | regex_escape | replace('\*', '.*') ~ '$' if xbeat_version and not is_file else ''))
      failed_when: false
      check_mode: false

    - name: Install it with apt
      ansible.builtin.apt:
        deb: "{{ path if is_file else omit }}"
        name: "{{ omit if is_file else xbeat_package ~ ('=' ~ wanted if xbeat_version else '') }}"
        update_cache: "{{ not is_file }}"
        allow_downgrade: true
      when: is_apt and (is_file or xbeat__package is changed) and not ansible_check_mode

    - name: Install it with dnf
      ansible.builtin.dnf:
        name: "{{ path if is_file else xbeat_package ~ ('-' ~ version if xbeat_version else '') }}"
        update_cache: "{{ not is_file }}"
        disable_gpg_check: "{{ is_file }}"
        allow_downgrade: true
      when: not is_apt and (is_file or xbeat__package is changed) and not ansible_check_mode

- name: Install a witness without root
  ansible.builtin.include_tasks: user.yml
  when: xbeat__is_user

- name: Compare the agent with the installed program
  ansible.builtin.shell: "{{ xbeat__command }} --version && {{ xbeat__command }} status --json"
  register: xbeat__versions
  changed_when: false
  failed_when: xbeat__versions.rc != 0 and (xbeat__runs or not (xbeat__versions.stdout or ansible_check_mode))
  check_mode: false

# The package does this, too, but only prints a failure.
- name: Restart the agent in the installed version # noqa: command-instead-of-shell
  ansible.builtin.shell: "{{ xbeat__command }} restart --wait{{ '' if xbeat__is_user else ' && systemctl try-restart xbeat-executor' }}"
  changed_when: true
  vars:
    agent: "{{ xbeat__versions.stdout_lines[-1] | from_json }}"
  when:
    - xbeat__runs
    - xbeat__versions.stdout_lines[0] != 'xbeat ' ~ agent.version ~ (' (' ~ agent.commit ~ ')' if agent.commit else '')

- name: Remember the installed version
  ansible.builtin.set_fact:
    xbeat__installed: "{{ xbeat__versions.stdout_lines | first | default('') }}"
