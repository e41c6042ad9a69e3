//! What every test with Linux-HA heartbeat as the peer needs.

/// A shell command that makes heartbeat's scripts send each message in one write. It changes
/// `/etc/ha.d/shellfuncs`.
///
/// The packaged `ha_clustermsg` writes a message to heartbeat's FIFO in up to three parts. In a takeover, two
/// children of heartbeat write at once, and it drops messages that interleave ("NV failure"). heartbeat then
/// stays in transition and never stops, and it may not start its resources.
pub const MAKE_MESSAGES_ATOMIC: &str = r#"cat >>/etc/ha.d/shellfuncs <<'END'
ha_clustermsg() { env printf '>>>\n%s\n<<<\n' "$(cat)" >>"$HA_FIFO"; }
END
"#;
