//! Differential tests of `xbeat import`: keepalived or heartbeat runs a file, xbeat runs its conversion, and both
//! get the same faults. After each step, the same nodes must have the addresses, and the same scripts must have
//! run. Any difference must be in the case, with the message of the import that names it.
//!
//! Each case is a table in a TOML file of this directory. `case` describes its keys.

mod case;
mod cluster;
mod comparison;

macro_rules! cases {
    ($($file:ident: $($name:ident)+;)+) => {
        $(mod $file {
            $(#[test]
            fn $name() -> anyhow::Result<()> {
                super::comparison::run(&super::case::read_all(stringify!($file))?[stringify!($name)])
            })+
        })+

        #[test]
        fn each_case_has_a_test() -> anyhow::Result<()> {
            $(
                let tests = std::collections::BTreeSet::from([$(stringify!($name)),+]);
                assert_eq!(tests, case::read_all(stringify!($file))?.keys().map(String::as_str).collect());
            )+
            Ok(())
        }
    };
}

cases! {
    constructs:
        priority equal_priorities nopreempt preempt_delay startup_delay address_owner strict_mode
        unicast_and_timing three_nodes addresses dedicated_interface virtual_routes track_interface
        script_arguments script_pitfalls script_users script_security rise_fall_timeout single_failure
        pgrep_full reverse restarting_check weights positive_weight track_process tcp_redirection
        virtual_server notify notify_fault_check notify_fault_carrier notify_after_crash notify_in_foreground
        sync_group sync_group_weights restarting_notify smtp_alert;
    public:
        file_server api_server self_stopping cloud_proxy redis service_on_master control_plane pi_hole
        two_masters active_active small_weight slow_first_check default_weight;
    heartbeat:
        auto_failback_on auto_failback_off auto_failback_legacy ipfail ping_without_ipfail resource_scripts
        rtprio_logfile_apiauth;
}
