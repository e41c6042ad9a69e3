//! Describes a server error by its error number only.
//!
//! The server's own message may quote a password or row data, and whatever xbeat reports is sent over the
//! network to all nodes and shown on the web page.

use std::fmt;

pub(super) const ER_CON_COUNT_ERROR: u16 = 1040;
pub(super) const ER_ACCESS_DENIED_ERROR: u16 = 1045;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ErrorCode(pub(super) u16);

impl ErrorCode {
    /// Returns the number of the last error in the output of a client program, such as `ERROR 1062 (23000) at line 7: ...`.
    pub(super) fn from_output(output: &str) -> Option<Self> {
        output.lines().rev().find_map(Self::from_line)
    }

    fn from_line(line: &str) -> Option<Self> {
        const DUMP_MARKERS: [&str; 2] = ["-dump: Got error: ", "-dump: Error "];
        let rest = line
            .strip_prefix("ERROR ")
            .or_else(|| DUMP_MARKERS.iter().find_map(|marker| Some(line.split_once(marker)?.1)))?;
        rest.split([' ', ':']).next()?.parse().ok().map(Self)
    }

    /// Returns whether the error says nothing about the data: a full disk, no memory, a lock, or a killed thread.
    pub(super) const fn is_passing(self) -> bool {
        matches!(self.0, 3 | 1021 | 1026 | 1037 | 1041 | 1053 | 1114 | 1205 | 1213 | 1317 | 1927)
    }

    /// Returns a description of a common error. MariaDB and MySQL share these numbers.
    const fn meaning(self) -> Option<&'static str> {
        Some(match self.0 {
            1021 | 1114 => "the disk is full",
            1032 => "a row is missing",
            ER_CON_COUNT_ERROR => "too many connections",
            1044 | 1142 | 1227 => "a privilege is missing",
            ER_ACCESS_DENIED_ERROR | 1698 => "access denied",
            1062 => "duplicate key",
            1129 => "this host is blocked after too many connection errors",
            1130 => "no account allows connections from this host",
            1146 => "a table is missing",
            1236 | 13114 => "the primary has no binary log that continues the replica's",
            1356 => "a view refers to a table or column that is missing",
            1396 => "a user exists already, or is missing",
            1412 => "a table was altered during the transaction",
            1595 | 13122 => "an event is damaged, or the relay log cannot be written",
            2002 | 2003 => "cannot connect",
            2006 | 2013 => "the connection was lost",
            2026 => "TLS has failed",
            3159 => "the server requires TLS",
            _ => return None,
        })
    }
}

impl fmt::Display for ErrorCode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "error {}", self.0)?;
        self.meaning().map_or(Ok(()), |meaning| write!(f, ", {meaning}"))
    }
}

#[cfg(test)]
mod tests {
    use super::ErrorCode;

    #[test]
    fn error_number_is_parsed_from_client_output() {
        for (output, expected) in [
            (
                "ERROR 1062 (23000) at line 7: Duplicate entry 'x'\nmariadb-dump: Got errno 32 on write",
                Some(1062),
            ),
            ("mariadb-dump: Got error: 1356: \"View 'a.b' references invalid table(s)\"", Some(1356)),
            ("mariadb-dump: Error 1412: Table definition has changed", Some(1412)),
            ("bash: mariadb-dump: command not found", None),
        ] {
            assert_eq!(ErrorCode::from_output(output), expected.map(ErrorCode), "{output}");
        }
    }
}
