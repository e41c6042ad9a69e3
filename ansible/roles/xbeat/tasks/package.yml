---
- name: Install the package with apt
  ansible.builtin.apt:
    deb: "{{ xbeat__package_file if xbeat__is_file else omit }}"
    name: "{{ omit if xbeat__is_file else xbeat_package ~ ('=' ~ xbeat_version ~ '*' if xbeat_version else '') }}"
    update_cache: "{{ omit if xbeat__is_file else true }}"
    cache_valid_time: "{{ omit if xbeat__is_file else 3600 }}"
    allow_downgrade: true
  register: xbeat__apt
  any_errors_fatal: true
  when: ansible_facts.pkg_mgr == 'apt' and not (ansible_check_mode and xbeat__sent is changed)

- name: Install the package with dnf
  ansible.builtin.dnf:
    name: "{{ xbeat__package_file if xbeat__is_file else xbeat_package ~ ('-' ~ xbeat_version if xbeat_version else '') }}"
    disable_gpg_check: "{{ xbeat__is_file }}"
    allow_downgrade: true
  register: xbeat__dnf
  any_errors_fatal: true
  when: ansible_facts.pkg_mgr in ['dnf', 'dnf5'] and not (ansible_check_mode and xbeat__sent is changed)
